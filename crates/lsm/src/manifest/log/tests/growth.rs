//! Tests of when a manifest is replaced by a checkpoint.

use super::*;

/// The approximate number of bytes that a keyspace with a long name adds to the file.
const STEP: u64 = 121_000;

fn create_long(state: &State) -> Edit {
    Edit::CreateKeyspace {
        id: state.next_keyspace,
        name: format!("{:0>60000}", state.next_keyspace.0),
        options: KeyspaceOptions::default(),
    }
}

/// Appends edits that do not change the size of the state. Returns the number of bytes by which the
/// file grows before a checkpoint replaces it.
fn growth(manifest: &mut Manifest) -> u64 {
    let (path, start) = (manifest.path.clone(), manifest.position.end);
    loop {
        let (end, id) = (manifest.position.end, manifest.state().next_keyspace);
        let edits = [create_long(manifest.state()), Edit::DropKeyspace { id }];
        manifest.append(&edits).unwrap();
        if manifest.path != path {
            return end - start;
        }
    }
}

#[test]
fn checkpoint_interval_is_proportional_to_the_size_of_the_state() {
    let mut state = State::default();
    for _ in 0..4 {
        state.apply(&create_long(&state)).unwrap();
    }
    let disk = Arc::new(FaultyDisk::new(0));
    let mut manifest = Manifest::create_with(disk, Path::new(""), state).unwrap();
    let due = CHECKPOINT_RATIO * manifest.position.end;
    assert!((due..due + STEP).contains(&growth(&mut manifest)));
}

#[test]
fn failed_checkpoint_is_not_retried_on_every_append() {
    let disk = Arc::new(FaultyDisk::new(0));
    let mut manifest = Manifest::create(disk.clone(), Path::new(""), 1).unwrap();
    let failure = Failure::once(Class::Only(Operation::Create), 1, Fault::NoSpace);
    disk.set_plan(FaultPlan::fail(failure));
    let due = 2 * CHECKPOINT_AFTER;
    assert!((due..due + 2 * STEP).contains(&growth(&mut manifest)));
}

#[test]
fn manifest_of_an_older_format_is_rewritten_on_the_first_append() {
    let (disk, here) = (Arc::new(FaultyDisk::new(0)), Path::new(""));
    let path = Manifest::create(disk.clone(), here, 1).unwrap().path;
    let older = Header {
        format: 1,
        key_id: 0,
        number: FileNumber::new(1),
    };
    let (header, chain) = older.encode();
    let mut bytes = header.repeat(2);
    frame::encode_record(&mut bytes, 0, chain, &[]);
    disk.write_file(path, bytes);
    let open = || Manifest::open(disk.clone(), here).unwrap();
    open().append(&[create_keyspace()]).unwrap();
    assert_eq!(open().format, FORMAT_VERSION);
}
