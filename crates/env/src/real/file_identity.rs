//! An id that tells a file from its copies, including copies that preserve names and timestamps.
//!
//! The id must survive a rename, a change of owner, a remount and a reboot, because a changed id
//! makes a node treat its own directory as a copy. That rules out the path, the status change time
//! and the device number.
//!
//! The first choice is the birth time, which a user cannot set. If the file system does not record
//! it, the id is the inode number combined with the inode's generation. A restored file often gets
//! the inode number of the file that it replaces, and then only the generation differs.
//!
//! # Format
//! Callers store the id, so its value for a given file must not change between releases. It is the
//! birth time in nanoseconds since the Unix epoch, or `1 << 63 | (inode ^ generation << 31)`.

use std::fs::File;
use std::os::unix::fs::MetadataExt;

/// Marks an id that is not a birth time.
const FROM_INODE: u64 = 1 << 63;

/// Returns the id of a file, or `None` if its file system provides nothing suitable.
pub(super) fn of(file: &File) -> Option<u64> {
    // Some file systems report a birth time of 0 for every file.
    let birth = system::birth_time(file).filter(|&nanos| nanos != 0);
    birth.or_else(|| from_inode(file))
}

fn from_inode(file: &File) -> Option<u64> {
    let inode = file.metadata().ok()?.ino();
    let generation = system::generation(file).unwrap_or(0);
    system::has_stable_inodes(file).then_some(FROM_INODE | (inode ^ (generation << 31)))
}

#[cfg(target_os = "linux")]
mod system {
    use std::ffi::c_long;
    use std::fs::File;

    use rustix::fs::{AtFlags, StatxFlags, fstatfs, statx};
    use rustix::ioctl::{Opcode, Updater, ioctl, opcode};

    const FS_IOC_GETVERSION: Opcode = opcode::read::<c_long>(b'v', 1);
    /// The file systems that may number their inodes anew at every mount: FUSE, FAT, 9P and
    /// VirtualBox shared folders.
    const UNSTABLE_INODES: [i128; 4] = [0x6573_5546, 0x4d44, 0x0102_1997, 0x786f_4256];

    /// Calls `statx` directly, because the standard library has no birth times on musl.
    pub(super) fn birth_time(file: &File) -> Option<u64> {
        let found = statx(file, "", AtFlags::EMPTY_PATH, StatxFlags::BTIME).ok()?;
        if found.stx_mask & StatxFlags::BTIME.bits() == 0 {
            return None;
        }
        let seconds = u64::try_from(found.stx_btime.tv_sec).ok()?;
        let nanos = seconds.checked_mul(1_000_000_000)?;
        nanos.checked_add(found.stx_btime.tv_nsec.into())
    }

    #[allow(unsafe_code)]
    pub(super) fn generation(file: &File) -> Option<u64> {
        let mut generation = 0_u64;
        // SAFETY: this request writes at most one `long` to its argument, which has eight bytes.
        let asked = unsafe { ioctl(file, Updater::<FS_IOC_GETVERSION, _>::new(&mut generation)) };
        asked.ok().map(|()| generation)
    }

    pub(super) fn has_stable_inodes(file: &File) -> bool {
        fstatfs(file).is_ok_and(|found| !UNSTABLE_INODES.contains(&found.f_type.into()))
    }
}

#[cfg(not(target_os = "linux"))]
mod system {
    use std::fs::File;
    use std::time::UNIX_EPOCH;

    pub(super) fn birth_time(file: &File) -> Option<u64> {
        let birth = file.metadata().ok()?.created().ok()?;
        u64::try_from(birth.duration_since(UNIX_EPOCH).ok()?.as_nanos()).ok()
    }

    pub(super) const fn generation(_: &File) -> Option<u64> {
        None
    }

    pub(super) const fn has_stable_inodes(_: &File) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt;
    use std::path::Path;
    use std::time::UNIX_EPOCH;

    use super::*;

    fn inode_id(path: &Path) -> Option<u64> {
        from_inode(&File::open(path).unwrap())
    }

    #[test]
    fn id_without_a_birth_time_follows_the_file_and_differs_in_a_copy() {
        let directory = tempfile::tempdir().unwrap();
        let [first, moved, copy] = ["first", "moved", "copy"].map(|one| directory.path().join(one));
        fs::write(&first, "a").unwrap();
        let id = inode_id(&first).expect("the temporary directory has stable inode numbers");
        fs::write(&first, "b").unwrap();
        fs::set_permissions(&first, Permissions::from_mode(0o600)).unwrap();
        fs::rename(&first, &moved).unwrap();
        assert_eq!(inode_id(&moved), Some(id));
        fs::copy(&moved, &copy).unwrap();
        assert_ne!(inode_id(&copy), Some(id));
        // The restored file is likely to reuse the inode number.
        let has_generation = system::generation(&File::open(&moved).unwrap()).is_some();
        fs::remove_file(&moved).unwrap();
        fs::copy(&copy, &moved).unwrap();
        assert!(inode_id(&moved) != Some(id) || !has_generation);
    }

    #[test]
    fn id_is_the_birth_time_where_one_exists() {
        let file = tempfile::tempfile().unwrap();
        let expected = match file.metadata().unwrap().created() {
            Ok(birth) => u64::try_from(birth.duration_since(UNIX_EPOCH).unwrap().as_nanos()).ok(),
            Err(_) => system::birth_time(&file).or_else(|| from_inode(&file)),
        };
        assert_eq!(of(&file), expected);
    }
}
