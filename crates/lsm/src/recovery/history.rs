//! Continues the keyspaces' [histories](crate::read::changes) when a store opens.

use crate::files::FileNumber;
use crate::key::SeqNo;
use crate::manifest::{Edit, History, State};
use crate::store::history::OpenHistory;
use crate::store::keyspaces::Keyspaces;
use crate::util::locks::lock;

/// Gives each keyspace its stored history. Begins a new one where that is missing or untrue
/// (`since-5`), and returns the edits that store those.
pub(super) fn resume_histories(
    state: &State,
    keyspaces: &Keyspaces,
    (last_change, is_set_back): (SeqNo, bool),
    (log, next_seq): (FileNumber, SeqNo),
) -> Vec<Edit> {
    let published = SeqNo::new(next_seq.get() - 1);
    let mut edits = Vec::new();
    for (&id, keyspace) in keyspaces.all().iter() {
        let stored = state.keyspaces[&id].history.as_ref();
        let history = stored.filter(|_| !is_set_back).cloned();
        let history = history.unwrap_or_else(|| {
            let former = stored.map_or(0, |history| history.id);
            let origin = [id.0.into(), former, log.get(), published.get()];
            let history = History::begin(state.identity, origin, published);
            edits.push(Edit::History {
                keyspace: id,
                history: history.clone(),
            });
            history
        });
        *lock(&keyspace.history) = OpenHistory::new(history, last_change.plus(1)..published);
    }
    edits
}
