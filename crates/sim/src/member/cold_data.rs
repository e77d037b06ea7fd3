//! Makes a machine read its data from the disk, and runs its indexer as the server does.

use ringwood_env::SeededRandom;
use ringwood_node::{KeyIndexMode, KeyIndexer};

use super::Member;

impl Member {
    pub(crate) fn prepare_for_cold_data(&mut self, random: &SeededRandom) {
        self.config.engine.cache_len_max = Some(0);
        self.config.key_index = KeyIndexMode::Always;
        if random.chance(0.3) {
            self.separate_small_values();
        }
    }

    /// Runs one tiny step of the indexer. The node's next start may turn the indexes off.
    pub(crate) fn run_indexer(&mut self, random: &SeededRandom) {
        let Some(up) = &mut self.up else { return };
        let indexer = up.indexer.get_or_insert_with(|| KeyIndexer::new(&up.node));
        indexer.step_keys = 1;
        indexer.run_steps = 2;
        indexer.large_len = 1;
        indexer.stale_len_min = 1;
        if indexer.review() {
            indexer.build();
        }
        self.config.key_index = if random.chance(0.2) {
            KeyIndexMode::Never
        } else {
            KeyIndexMode::Auto
        };
    }
}
