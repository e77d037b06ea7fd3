//! Resolves settings without building a client, so no test sends a request.

use super::*;

const KEYS: &str = "AWS_ACCESS_KEY_ID=id,AWS_SECRET_ACCESS_KEY=secret";
const PROFILE_KEYS: &str = "aws_access_key_id=other\naws_secret_access_key = #a;b # comment";
const WEB_IDENTITY: &str = "web_identity_token_file=/token\nrole_arn=arn:role";
const SERVICES: &str = "endpoint_url=http://all\nservices=mine\n[services mine]\n\
                        s3 =\n  endpoint_url=http://s3\nsqs =\n  endpoint_url=http://sqs";

/// Resolves variables that are separated by commas, and the lines that follow `[default]`.
fn resolve(variables: &str, profile: &str) -> Result<AmazonS3Builder, String> {
    let variables = Variables::new(variables.split(',').filter_map(|one| one.split_once('=')));
    let config = ini::parse(&format!("[default]\n{profile}")).unwrap();
    configure(
        &Settings::new(&variables, ini::Sections::new(), config)?,
        "b",
    )
}

#[track_caller]
fn assert_resolves(key: Key, cases: &[(&str, &str, &str)]) {
    for (variables, profile, expected) in cases {
        let value = resolve(variables, profile).unwrap().get_config_value(&key);
        assert_eq!(
            value.unwrap_or_default(),
            *expected,
            "{variables} {profile}"
        );
    }
}

#[test]
fn file_is_read_as_windows_saves_it_and_a_malformed_line_is_named() {
    let text =
        "\u{feff}[ profile  'a b' ] ; c\r\n# region = b\r\n  Region = c=d \r\n  output: text";
    let wide = Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes));
    for bytes in [text.as_bytes(), &wide] {
        let text = ringwood_api::text::decode(bytes).unwrap();
        let section = &ini::parse(&text).unwrap()["profile a b"];
        assert_eq!((&*section["region"], &*section["output"]), ("c=d", "text"));
    }
    for text in ["\nregion=a", "\r\n[default", "[default]\nregion a"] {
        assert_eq!(ini::parse(text), Err(2));
    }
}

#[test]
fn region_comes_from_a_variable_or_the_selected_profile() {
    assert_resolves(
        Key::Region,
        &[
            ("", "region=a\n[profile default]\nregion=b", "b"),
            ("AWS_REGION=", "region=a # Ireland", "a"),
            ("AWS_REGION=b\n,AWS_DEFAULT_REGION=c", "region=a", "b"),
            ("AWS_DEFAULT_REGION=c", "region=a", "c"),
            (
                "AWS_DEFAULT_PROFILE=x",
                "region=a\n[profile x]\nregion=b",
                "b",
            ),
        ],
    );
}

#[test]
fn endpoint_follows_the_precedence_and_the_host_names_of_aws() {
    let standard = "https://s3.us-east-1.amazonaws.com";
    assert_resolves(
        Key::S3Endpoint,
        &[
            ("", SERVICES, "http://s3"),
            ("AWS_ENDPOINT_URL=http://a/", SERVICES, "http://a"),
            (
                "AWS_ENDPOINT_URL=http://a,AWS_ENDPOINT_URL_S3=http://b",
                "",
                "http://b",
            ),
            (
                "AWS_IGNORE_CONFIGURED_ENDPOINT_URLS=TRUE",
                SERVICES,
                standard,
            ),
            ("", "sqs =\n endpoint_url=http://sqs", standard),
            (
                "",
                "s3 =\n addressing_style=virtual\nendpoint_url=http://a",
                "http://b.a",
            ),
            (
                "AWS_ENDPOINT=http://b.a,AWS_VIRTUAL_HOSTED_STYLE_REQUEST=1",
                "",
                "http://b.a",
            ),
            (
                "",
                "region=cn-north-1",
                "https://s3.cn-north-1.amazonaws.com.cn",
            ),
            (
                "AWS_USE_FIPS_ENDPOINT=true",
                "use_dualstack_endpoint=true",
                "https://b.s3-fips.dualstack.us-east-1.amazonaws.com",
            ),
            (
                "",
                "s3=\n use_accelerate_endpoint=true",
                "https://b.s3-accelerate.amazonaws.com",
            ),
        ],
    );
    assert_resolves(
        Key::StsEndpoint,
        &[
            ("AWS_ENDPOINT_URL=https://a", WEB_IDENTITY, "https://a"),
            (
                "AWS_USE_FIPS_ENDPOINT=true",
                WEB_IDENTITY,
                "https://sts-fips.us-east-1.amazonaws.com",
            ),
        ],
    );
}

#[test]
fn credentials_come_from_one_source() {
    assert_resolves(
        Key::SecretAccessKey,
        &[
            (KEYS, PROFILE_KEYS, "secret"),
            (KEYS, "role_arn=a", "secret"),
            ("AWS_ACCESS_KEY_ID=", PROFILE_KEYS, "#a;b"),
        ],
    );
    assert_resolves(Key::Token, &[("AWS_SESSION_TOKEN=stale", PROFILE_KEYS, "")]);
    assert_resolves(Key::RoleArn, &[("", WEB_IDENTITY, "arn:role")]);
    assert_resolves(
        Key::MetadataEndpoint,
        &[("", "ec2_metadata_service_endpoint=http://a/", "http://a")],
    );
}

#[test]
fn uploads_have_a_checksum_unless_it_is_switched_off() {
    assert_resolves(
        Key::Checksum,
        &[
            ("", "", "sha256"),
            ("", "request_checksum_calculation=WHEN_REQUIRED", ""),
        ],
    );
}

#[test]
fn unusable_settings_are_named_without_their_values() {
    for (variables, profile, expected) in [
        (
            "AWS_ACCESS_KEY_ID=hunter2\nmore",
            "",
            "AWS_ACCESS_KEY_ID contains",
        ),
        (
            "AWS_ACCESS_KEY_ID=a,AWS_SESSION_TOKEN=hunter2\nmore",
            "",
            "AWS_SESSION_TOKEN",
        ),
        ("AWS_SECRET_ACCESS_KEY=hunter2", PROFILE_KEYS, "together"),
        ("AWS_REGION=hunter2 # a comment", "", "AWS_REGION"),
        ("AWS_ENDPOINT_URL=hunter2:9000", "", "AWS_ENDPOINT_URL"),
        (
            "AWS_ENDPOINT_URL=http://hunter2 more",
            "",
            "AWS_ENDPOINT_URL",
        ),
        ("", "endpoint_url=http://user:hunter2@a", "endpoint_url"),
        ("", "endpoint_url=http://a/?sig=hunter2", "endpoint_url"),
        ("", "role_arn=hunter2", "role_arn"),
        ("", "login_session=hunter2", "login_session"),
        ("", "services=missing", "[services missing]"),
        (
            "",
            "services=a\n[services a]\ns3=\nendpoint_url=http://a",
            "indented",
        ),
        ("", "use_fips_endpoint=hunter2", "true or false"),
        ("", "ca_bundle=/dev/null", "PEM"),
        (
            "AWS_ENDPOINT_URL=http://127.0.0.1",
            "s3=\n addressing_style=virtual",
            "host name",
        ),
        ("AWS_USE_FIPS_ENDPOINT=true", SERVICES, "cannot be combined"),
        ("AWS_PROFILE=missing", "", "in no AWS file"),
        ("AWS_WEB_IDENTITY_TOKEN_FILE=/token", "", "AWS_ROLE_ARN"),
        (
            "AWS_CONTAINER_CREDENTIALS_FULL_URI=http://a",
            "",
            "TOKEN_FILE",
        ),
        ("AWS_EC2_METADATA_DISABLED=true", "", "no credentials"),
    ] {
        let error = resolve(variables, profile).unwrap_err();
        assert!(
            error.contains(expected) && !error.contains("hunter2"),
            "{error}"
        );
    }
}
