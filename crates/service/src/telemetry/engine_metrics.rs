//! Renders the statistics of the node and its storage engine as Prometheus metrics.

use ringwood_lsm::{KeyspaceStatistics, LATENCY_BOUNDS_US, Latency, Statistics};
use ringwood_node::{Node, NodeStatistics};

use super::page::{Page, label, ratio, seconds};
use super::{capacity_metrics, clock_metrics, large_metrics};

/// Writes the metrics of the node, its engine and its clock.
pub fn render(node: &Node, engine: &Statistics, page: &mut Page) {
    render_healing(node, page);
    render_node(&node.statistics(), page);
    page.family(
        "ringwood_quorum_failures_total",
        "counter",
        "Requests that failed because too few replicas took part.",
    );
    for ((operation, reason), count) in node.quorum_failures() {
        let labels = format!("operation=\"{operation}\",reason=\"{reason}\"");
        page.sample("", &labels, count);
    }
    render_intents(node, page);
    render_resources(engine, page);
    capacity_metrics::render(engine, page);
    render_log(engine, page);
    render_tables(engine, page);
    render_background(engine, page);
    let failed = u8::from(node.engine().failure().is_some());
    page.single(
        "ringwood_store_failed",
        "gauge",
        "1 if the node rejects all writes after a disk error, otherwise 0.",
        failed,
    );
    clock_metrics::render(node, engine, page);
    large_metrics::render(node, page);
}

fn render_intents(node: &Node, page: &mut Page) {
    let backlog = node.intents().backlog();
    let age_ms = (backlog.since).map_or(0, |since| node.now().saturating_sub(since));
    for (name, help, value) in [
        (
            "ringwood_ownerless_writes_enabled",
            "1 if this node can hold writes for keys whose replicas are all down.",
            u64::from(node.intents().is_enabled()),
        ),
        (
            "ringwood_intents_waiting",
            "Writes that this node holds until a replica of their keys is available.",
            backlog.count,
        ),
        (
            "ringwood_intent_bytes",
            "Total size of the intents that this node holds.",
            backlog.len,
        ),
        (
            "ringwood_intent_age_seconds",
            "Age of the oldest intent that this node holds.",
            age_ms / 1000,
        ),
        (
            "ringwood_tombstone_gc_delay_seconds",
            "How long tombstone GC has waited for nodes that are down or hold intents.",
            backlog.gc_delay.as_secs(),
        ),
    ] {
        page.single(name, "gauge", help, value);
    }
}

fn render_node(counts: &NodeStatistics, page: &mut Page) {
    for (name, help, value) in [
        (
            "ringwood_keys_read_total",
            "Keys read by get, head and batch requests.",
            counts.keys_read,
        ),
        (
            "ringwood_keys_found_total",
            "Keys read that had a value. Redis commands and calls of etcd's API are not counted.",
            counts.keys_found,
        ),
        (
            "ringwood_keys_put_total",
            "Keys written by put requests.",
            counts.keys_put,
        ),
        (
            "ringwood_siblings_found_total",
            "Keys read that had several concurrent values (siblings).",
            counts.siblings_found,
        ),
        (
            "ringwood_writes_minted_again_total",
            "Last-write-wins writes retried with a later timestamp because a replica held a later version.",
            counts.writes_minted_again,
        ),
        (
            "ringwood_changes_read_total",
            "Changed keys of eventual namespaces that this node has read for the change feed and for backups.",
            counts.changes_read,
        ),
        (
            "ringwood_repair_incremental_scans_total",
            "Pages of anti-entropy repair that this node served from its recent changes.",
            counts.repair_scans_incremental,
        ),
        (
            "ringwood_repair_full_scans_total",
            "Pages of anti-entropy repair that this node served by reading all records of their range.",
            counts.repair_scans_full,
        ),
        (
            "ringwood_ownerless_writes_total",
            "Sloppy writes that other nodes stored as intents because no replica was available.",
            counts.writes_ownerless,
        ),
        (
            "ringwood_intents_obsolete_total",
            "Intents that were deleted without delivery because a replica's intent floor had passed them.",
            counts.intents_obsolete,
        ),
        (
            "ringwood_siblings_crowded_total",
            "Writes that left their key with more than a quarter of the maximum number of siblings.",
            counts.siblings_crowded,
        ),
        (
            "ringwood_siblings_refused_total",
            "Writes rejected because the key had the maximum number of siblings.",
            counts.siblings_refused,
        ),
        (
            "ringwood_contexts_withheld_total",
            "Set reads returned without a causal context because the set had too many versions for one context.",
            counts.contexts_withheld,
        ),
        (
            "ringwood_cluster_keys_restored_total",
            "Keys whose versions this node had lost silently and a scrub restored from other replicas.",
            counts.keys_mended,
        ),
        (
            "ringwood_lww_discarded_total",
            "Replicated last-write-wins writes discarded because this replica held a later version.",
            counts.writes_discarded,
        ),
        (
            "ringwood_keys_deleted_total",
            "Keys deleted.",
            counts.keys_deleted,
        ),
        (
            "ringwood_writes_failed_total",
            "Writes that the storage engine rejected or could not complete.",
            counts.writes_failed,
        ),
        (
            "ringwood_requests_blocked_total",
            "Times that a request to an eventual namespace could not be served from memory and waited for the \
             disk. In a cluster, each replica counts its own waits.",
            counts.requests_blocked,
        ),
        (
            "ringwood_reads_coalesced_total",
            "Reads that shared the result of a concurrent read of the same key.",
            counts.reads_coalesced,
        ),
        (
            "ringwood_reads_cached_total",
            "Reads with max_stale_ms that the hot key cache has served.",
            counts.reads_cached,
        ),
        (
            "ringwood_pages_warm_total",
            "Scan pages served from a cached scan.",
            counts.pages_warm,
        ),
        (
            "ringwood_pages_cold_total",
            "Scan pages that had to open a new scan.",
            counts.pages_cold,
        ),
        (
            "ringwood_key_index_scans_total",
            "Scans that this node has started from a key index.",
            counts.key_index_scans,
        ),
        (
            "ringwood_entries_listed_total",
            "Entries returned by scans.",
            counts.entries_listed,
        ),
        ("ringwood_batches_total", "Batch requests.", counts.batches),
        (
            "ringwood_items_unprocessed_total",
            "Batch items returned to the client as unprocessed.",
            counts.items_unprocessed,
        ),
        (
            "ringwood_requests_limited_total",
            "Requests rejected because their namespace exceeded its rate limit.",
            counts.requests_limited,
        ),
        (
            "ringwood_puts_over_quota_total",
            "Puts rejected because their namespace had reached its storage quota.",
            counts.puts_over_quota,
        ),
    ] {
        page.single(name, "counter", help, value);
    }
    page.family(
        "ringwood_key_indexes",
        "gauge",
        "Namespaces with a key index on this node, which is building or ready.",
    );
    for (state, count) in [
        ("building", counts.key_indexes_building),
        ("ready", counts.key_indexes_ready),
    ] {
        page.sample("", &label("state", state), count);
    }
    page.single(
        "ringwood_changes_kept_bytes",
        "gauge",
        "Approximate size of the deletes that stay for the change feed and for backups, as tombstone GC last counted them.",
        counts.changes_kept_len,
    );
    page.single(
        "ringwood_parked_scans",
        "gauge",
        "Open scans cached between two pages.",
        counts.parked_scans,
    );
    page.single(
        "ringwood_parked_scans_bytes",
        "gauge",
        "Memory held by cached scans.",
        counts.parked_scans_len,
    );
}

/// Writes the memory, cache and disk metrics.
fn render_resources(engine: &Statistics, page: &mut Page) {
    page.family(
        "ringwood_memory_bytes",
        "gauge",
        "Memory in use from the memory budget of the storage engine.",
    );
    for (consumer, bytes) in &engine.memory {
        page.sample("", &format!("consumer=\"{consumer}\""), bytes);
    }
    page.single(
        "ringwood_memory_budget_bytes",
        "gauge",
        "The memory budget of the storage engine.",
        engine.memory_budget,
    );
    page.single(
        "ringwood_cache_hits_total",
        "counter",
        "Block cache hits.",
        engine.cache_hits,
    );
    page.single(
        "ringwood_cache_misses_total",
        "counter",
        "Block cache misses.",
        engine.cache_misses,
    );
    page.single(
        "ringwood_cache_hit_ratio",
        "gauge",
        "Block cache hits as a fraction of all lookups since the node started; 0 before the first lookup.",
        ratio(engine.cache_hits, engine.cache_misses),
    );
    if let Some(bytes) = engine.disk_available {
        page.single(
            "ringwood_disk_available_bytes",
            "gauge",
            "Free space on the disk of the data directory. Absent if the operating system does not report it.",
            bytes,
        );
    }
    let full = u8::from(engine.disk_full);
    page.single(
        "ringwood_disk_full",
        "gauge",
        "1 if the disk is full and the node accepts only reads and deletes, otherwise 0.",
        full,
    );
    page.single(
        "ringwood_open_tables",
        "gauge",
        "Open SSTable files.",
        engine.open_tables,
    );
    page.single(
        "ringwood_snapshots",
        "gauge",
        "Open snapshots of the storage engine.",
        engine.snapshots,
    );
}

fn render_log(engine: &Statistics, page: &mut Page) {
    page.single(
        "ringwood_log_segments",
        "gauge",
        "Write-ahead log segments that are still needed.",
        engine.log_segments,
    );
    page.single(
        "ringwood_log_disk_bytes",
        "gauge",
        "Disk space used by write-ahead log segments, including those kept for reuse.",
        engine.log_disk_bytes,
    );
    for (name, help, value) in [
        (
            "ringwood_log_bytes_total",
            "Bytes written to the write-ahead log, including padding.",
            engine.log_bytes,
        ),
        (
            "ringwood_log_padding_bytes_total",
            "Bytes of padding written to the write-ahead log.",
            engine.log_padding_bytes,
        ),
        (
            "ringwood_log_syncs_total",
            "Syncs of the write-ahead log.",
            engine.log_syncs,
        ),
        (
            "ringwood_log_waits_total",
            "Writes that waited for a new write-ahead log segment.",
            engine.log_waits,
        ),
        (
            "ringwood_write_stalls_total",
            "Writes delayed or rejected because flushes or compactions were behind.",
            engine.stalls,
        ),
    ] {
        page.single(name, "counter", help, value);
    }
    page.family(
        "ringwood_log_sync_duration_seconds",
        "histogram",
        "Time to write and sync one group commit.",
    );
    render_latency(&engine.log_sync_latency, page);
}

fn render_latency(latency: &Latency, page: &mut Page) {
    let mut total = 0;
    let bounds = LATENCY_BOUNDS_US.iter().map(|&us| seconds(us));
    for (bound, count) in bounds.chain(["+Inf".to_owned()]).zip(latency.counts) {
        total += count;
        page.sample("_bucket", &format!("le=\"{bound}\""), total);
    }
    page.sample("_sum", "", seconds(latency.sum_us));
    page.sample("_count", "", total);
}

fn render_tables(engine: &Statistics, page: &mut Page) {
    type Part = fn(&KeyspaceStatistics) -> u64;
    let parts: [(&'static str, &str, Part); 8] = [
        (
            "ringwood_memtable_bytes",
            "Size of the active memtable.",
            |part| part.memtable_bytes as u64,
        ),
        (
            "ringwood_memtable_entries",
            "Entries in memtables, including deletes and overwritten entries.",
            |part| part.memtable_entries,
        ),
        (
            "ringwood_sealed_memtables",
            "Immutable memtables that are waiting to be flushed.",
            |part| part.sealed_memtables as u64,
        ),
        (
            "ringwood_l0_sublevels",
            "Sublevels in level 0, which is the number of level 0 SSTables that a read may have to search.",
            |part| part.l0_sublevels as u64,
        ),
        (
            "ringwood_compaction_debt_bytes",
            "Bytes that compactions must rewrite to bring all levels within their target sizes.",
            |part| part.compaction_debt,
        ),
        (
            "ringwood_table_entries",
            "Entries in SSTables, including deletes and overwritten entries.",
            |part| part.table_entries,
        ),
        (
            "ringwood_value_log_bytes",
            "Size of the value log files, which store large values separately from their keys.",
            |part| part.value_log_bytes,
        ),
        (
            "ringwood_value_log_garbage_bytes",
            "Bytes of overwritten or deleted values in value log files that have not been reclaimed yet.",
            |part| part.value_log_garbage_bytes,
        ),
    ];
    for (name, help, part) in parts {
        page.family(name, "gauge", help);
        for keyspace in &engine.keyspaces {
            page.sample(
                "",
                &format!("keyspace=\"{}\"", keyspace.name),
                part(keyspace),
            );
        }
    }
    page.single(
        "ringwood_damaged_tables",
        "gauge",
        "Files in use in which a read, a compaction or a check has found corruption.",
        engine.damaged_tables.len(),
    );
    page.family("ringwood_tables", "gauge", "Number of SSTables.");
    for_levels(engine, |labels, level| {
        page.sample("", labels, level.tables)
    });
    page.family(
        "ringwood_table_bytes",
        "gauge",
        "Size of the SSTables, including the values that they point to in value logs.",
    );
    for_levels(engine, |labels, level| page.sample("", labels, level.bytes));
}

fn for_levels(engine: &Statistics, mut sample: impl FnMut(&str, &ringwood_lsm::LevelStatistics)) {
    for keyspace in &engine.keyspaces {
        for (number, level) in keyspace.levels.iter().enumerate() {
            sample(
                &format!("keyspace=\"{}\",level=\"{number}\"", keyspace.name),
                level,
            );
        }
    }
}

fn render_background(engine: &Statistics, page: &mut Page) {
    for (name, help, value) in [
        (
            "ringwood_engine_gets_total",
            "Point lookups in the storage engine.",
            engine.gets,
        ),
        (
            "ringwood_engine_gets_from_memtable_total",
            "Point lookups answered from a memtable.",
            engine.gets_from_memtable,
        ),
        (
            "ringwood_engine_records_written_total",
            "Puts, deletes and range deletes applied to memtables, in all keyspaces.",
            engine.records_written,
        ),
        (
            "ringwood_flushes_total",
            "Memtable flushes.",
            engine.flushes,
        ),
        (
            "ringwood_flush_bytes_total",
            "Bytes written by memtable flushes.",
            engine.flush_bytes,
        ),
        (
            "ringwood_compactions_total",
            "Compactions, including those that only move a file to another level.",
            engine.compactions,
        ),
        (
            "ringwood_compaction_read_bytes_total",
            "Bytes read by compactions.",
            engine.compaction_read_bytes,
        ),
        (
            "ringwood_compaction_written_bytes_total",
            "Bytes written by compactions.",
            engine.compaction_written_bytes,
        ),
        (
            "ringwood_ingested_bytes_total",
            "Bytes of bulk transfers that were written straight to tables.",
            engine.ingested_bytes,
        ),
        (
            "ringwood_job_failures_total",
            "Background jobs of the storage engine that failed. Failed jobs are retried.",
            engine.job_failures,
        ),
    ] {
        page.single(name, "counter", help, value);
    }
}

fn render_healing(node: &Node, page: &mut Page) {
    /// Bounds the number of series on a failing disk.
    const FILES_MAX: usize = 10;
    let damage = node.damage();
    page.family("ringwood_healing_file", "gauge", "1 for each of up to ten damaged files, by `file` and `stage`, until its data has been replaced. 0 without labels if there is none.");
    if damage.files.is_empty() {
        page.sample("", "", 0);
    }
    for (file, stage) in damage.files.iter().take(FILES_MAX) {
        page.sample(
            "",
            &format!("file=\"{file}\",stage=\"{}\"", stage.name()),
            1,
        );
    }
    page.single(
        "ringwood_damage_found_total",
        "counter",
        "Damaged files and differing copies of shards that this node has found.",
        damage.found,
    );
    page.single(
        "ringwood_damage_recent",
        "gauge",
        "Findings of damage in the last 30 days, also before a restart.",
        damage.recent,
    );
    page.single(
        "ringwood_check_timestamp_seconds",
        "gauge",
        "Start of the last complete check of all files, or 0 if there was none.",
        damage.checked_at.unwrap_or(0) / 1000,
    );
}
