//! Arbitrary bytes as an audit log, as `X-Forwarded-For`, and as the key of an audited operation.

#![no_main]
#![allow(clippy::disallowed_methods)] // the audit log is not node data

use ringwood_service::audit::verify::verify;
use ringwood_service::audit::{AuditConfig, AuditLog, Class, Request};
use ringwood_service::network::{Networks, TrustedProxies};

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    let proxies = TrustedProxies::new(Networks::parse(&["10.0.0.0/8"]).expect("a network"));
    let request = Request {
        certificate: None,
        principal: None,
        address: proxies.client_address([10, 0, 0, 1].into(), [bytes].into_iter()),
        protocol: "http",
        operation: "get",
        class: Class::Read,
        namespace: std::str::from_utf8(bytes).ok(),
        request_id: "1",
    };
    let folder = tempfile::tempdir().expect("a temporary directory");
    let paths = [folder.path().join("audit.log")];
    let config = AuditConfig::new(&paths[0]);
    let log = AuditLog::open(&config).expect("a new log opens");
    log.begin_refusal(&request).key(bytes);
    drop(log);
    assert_eq!(verify(&paths, None).expect("the log is intact").last.seq, 3);

    let written = std::fs::read(&paths[0]).expect("the log is readable");
    std::fs::write(&paths[0], [&written, bytes].concat()).expect("the log is writable");
    let _ = verify(&paths, None);
    AuditLog::open(&config).expect("a log with a damaged end opens");
});
