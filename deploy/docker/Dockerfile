# Build from the root of the repository:
#
#     docker build --file deploy/docker/Dockerfile --tag ringwood:local .

FROM rust:1.100-bookworm AS build
WORKDIR /source
COPY . .
RUN --mount=type=cache,target=/usr/local/cargo/registry \
    --mount=type=cache,target=/source/target \
    cargo build --release --locked --package ringwood \
    && deploy/docker/make-root target/release/ringwood /image \
    && mkdir /volume

FROM scratch
COPY --from=build /image /
# A new named volume takes the owner of this directory.
COPY --from=build --chown=65532:65532 /volume /var/lib/ringwood
# Temporary files go to the volume, because they can be large and the root may be read-only.
ENV PATH=/usr/bin RINGWOOD_DATA_DIR=/var/lib/ringwood/data TMPDIR=/var/lib/ringwood
USER 65532:65532
VOLUME /var/lib/ringwood
EXPOSE 7400 7410
HEALTHCHECK --interval=10s --timeout=5s --start-period=5m CMD ["ringwood", "health"]
ENTRYPOINT ["ringwood"]
CMD ["serve", "--listen=0.0.0.0:7400"]
