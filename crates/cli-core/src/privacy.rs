//! The settings of a process that keep its data from the other users of the machine.
//!
//! A command that writes data calls one of these functions before it creates a file. The umask also
//! covers the files that libraries create, such as the objects of a `file://` backup.

use std::sync::Once;

use rustix::fs::Mode;
use rustix::process::{Resource, Rlimit, setrlimit, umask};

/// Makes the files and directories that this process creates accessible only to its user.
pub fn limit_new_files_to_user() {
    add_to_umask(Mode::RWXG | Mode::RWXO);
}

/// Like [`limit_new_files_to_user`], but the file's group keeps the access that the umask allows. A log
/// collector, or the nodes that share a backup directory, can depend on that group.
pub fn limit_new_files_to_group() {
    add_to_umask(Mode::RWXO);
}

fn add_to_umask(mask: Mode) {
    // Only a change of the umask returns its value.
    let earlier = umask(Mode::RWXG | Mode::RWXO);
    umask(earlier | mask);
}

/// Turns off core dumps of this process, because they would contain its keys and plain data.
pub fn forbid_core_dumps() {
    static DONE: Once = Once::new();
    // Any process may make these calls, so only a sandbox that lacks them can make them fail.
    DONE.call_once(|| {
        let (current, maximum) = (Some(0), Some(0));
        let _ = setrlimit(Resource::Core, Rlimit { current, maximum });
        // Linux ignores the limit if `kernel.core_pattern` pipes the dump to a program.
        #[cfg(target_os = "linux")]
        let _ =
            rustix::process::set_dumpable_behavior(rustix::process::DumpableBehavior::NotDumpable);
    });
}
