//! The contract that both platform modules must meet.

#![allow(clippy::disallowed_methods)] // tests the real disk

/// Defines the tests for the platform module `$platform`.
macro_rules! contract {
    ($platform:ident) => {
        mod $platform {
            use std::fs::{self, File};
            use std::io::{ErrorKind, Write};
            use std::os::unix::fs::{FileExt, MetadataExt};
            use std::time::Duration;

            use crate::platform::{Access, $platform as platform};

            fn file_with(bytes: &[u8]) -> File {
                let mut file = tempfile::tempfile().unwrap();
                file.write_all(bytes).unwrap();
                file
            }

            #[test]
            fn direct_open_succeeds_or_is_unsupported_and_never_creates() {
                let directory = tempfile::tempdir().unwrap();
                let path = directory.path().join("a");
                let missing = platform::open_direct(&path).unwrap_err();
                assert_eq!(missing.kind(), ErrorKind::NotFound);
                fs::write(&path, b"abc").unwrap();
                if let Err(error) = platform::open_direct(&path) {
                    assert_eq!(error.kind(), ErrorKind::Unsupported, "{error}");
                }
                assert_eq!(fs::read(&path).unwrap(), b"abc");
            }

            #[test]
            fn write_back_keeps_the_contents() {
                let (file, mut buf) = (file_with(b"abc"), [0; 3]);
                for len in [0, 2, 1 << 20] {
                    platform::write_back(&file, len).unwrap();
                }
                file.read_exact_at(&mut buf, 0).unwrap();
                assert_eq!(buf, *b"abc");
            }

            #[test]
            fn file_with_a_name_has_no_last_handle() {
                let named = tempfile::NamedTempFile::new().unwrap();
                assert!(!platform::is_last_handle(named.as_file()));
            }

            #[test]
            fn cached_read_fills_the_whole_buffer_or_declines() {
                let (file, mut buf) = (file_with(b"hello"), [0; 3]);
                assert!(!platform::read_cached_at(&file, &mut buf, 1) || buf == *b"ell");
                assert!(!platform::read_cached_at(&file, &mut buf, 3));
            }

            #[test]
            fn sync_accepts_files_and_directories_and_reports_failure() {
                platform::sync_file(&file_with(b"abc")).unwrap();
                let directory = tempfile::tempdir().unwrap();
                platform::sync_directory(&File::open(directory.path()).unwrap()).unwrap();
                let (_, pipe) = std::io::pipe().unwrap();
                let pipe = File::from(std::os::fd::OwnedFd::from(pipe));
                platform::sync_file(&pipe).expect_err("a pipe cannot be synced");
            }

            #[test]
            fn allocation_extends_with_zeros_and_never_truncates() {
                let file = file_with(b"abc");
                if let Err(error) = platform::allocate(&file, 1 << 20) {
                    return assert_eq!(error.kind(), ErrorKind::Unsupported, "{error}");
                }
                platform::allocate(&file, 2).unwrap();
                let metadata = file.metadata().unwrap();
                assert_eq!(metadata.len(), 1 << 20);
                assert!(metadata.blocks() * 512 >= 1 << 20);
                let mut buf = [7; 5];
                file.read_exact_at(&mut buf, 0).unwrap();
                assert_eq!(buf, *b"abc\0\0");
            }

            #[test]
            fn hints_keep_unsynced_contents() {
                let (file, mut buf) = (file_with(b"abc"), [0; 3]);
                for access in [Access::Soon, Access::Random, Access::Finished] {
                    platform::advise(&file, 0, 0, access);
                    file.read_exact_at(&mut buf, 0).unwrap();
                    assert_eq!(buf, *b"abc", "{access:?}");
                }
            }

            #[test]
            fn random_bytes_fill_the_buffer_and_do_not_repeat() {
                let [first, second] = [(); 2].map(|()| {
                    let mut buf = [0; 1024];
                    platform::fill_random(&mut buf).unwrap();
                    buf
                });
                assert_ne!(first[1008..], second[1008..]);
            }

            #[test]
            fn monotonic_time_advances() {
                let (before, pause) = (platform::monotonic(), Duration::from_millis(5));
                std::thread::sleep(2 * pause);
                assert!(platform::monotonic() >= before + pause);
            }
        }
    };
}

#[cfg(target_os = "linux")]
contract!(linux);
contract!(portable);
