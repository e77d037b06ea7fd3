//! Tests of when a manifest is replaced by a checkpoint.

use super::*;

/// About what a keyspace with a long name takes of the file.
const STEP: u64 = 121_000;

fn create_long(state: &State) -> Edit {
    Edit::CreateKeyspace {
        id: state.next_keyspace,
        name: format!("{:0>60000}", state.next_keyspace.0),
        options: KeyspaceOptions::default(),
    }
}

/// Appends what leaves the state as long as it is; by how much the file grows until there is another.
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
fn a_long_state_is_written_anew_as_much_more_seldom() {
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
fn a_checkpoint_that_failed_is_not_tried_again_with_every_change() {
    let disk = Arc::new(FaultyDisk::new(0));
    let mut manifest = Manifest::create(disk.clone(), Path::new(""), 1).unwrap();
    let failure = Failure::once(Class::Only(Operation::Create), 1, Fault::NoSpace);
    disk.set_plan(FaultPlan::fail(failure));
    let due = 2 * CHECKPOINT_AFTER;
    assert!((due..due + 2 * STEP).contains(&growth(&mut manifest)));
}

#[test]
fn a_manifest_of_an_older_format_is_written_anew_with_its_first_change() {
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
