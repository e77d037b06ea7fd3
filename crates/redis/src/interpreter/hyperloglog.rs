//! `PFADD`, `PFCOUNT` and `PFMERGE`.
//!
//! A sketch is a string in the format of Redis, so it can move between the two servers.

mod sketch;

use bytes::Bytes;

use self::sketch::{REGISTERS, Sketch};
use super::db::{Db, Expiry, Outcome};
use crate::command::{Id, Spec};
use crate::resp::Reply;

pub(super) fn run(db: &Db<'_>, spec: &Spec, args: &[Bytes]) -> Outcome {
    let mut sketch = Sketch::new();
    let mut merge = |key| -> Outcome<bool> {
        db.charge(REGISTERS)?;
        let merged = db.string(key)?.map(|value| sketch.merge(&value));
        Ok(merged.transpose()?.is_some())
    };
    let mut has_changed = !merge(&args[1])?;
    if spec.id == Id::PfAdd {
        for element in &args[2..] {
            has_changed |= sketch.add(element);
        }
    } else {
        args[2..].iter().try_for_each(|key| merge(key).map(drop))?;
    }
    let store = || db.set_string(&args[1], sketch.encode().into(), Expiry::Keep);
    match spec.id {
        Id::PfCount => Ok(Reply::Integer(sketch.estimate())),
        Id::PfMerge => store().and(Ok(Reply::OK)),
        _ if has_changed => store().and(Ok(true.into())),
        _ => Ok(false.into()),
    }
}
