pub(crate) mod force_new_cluster;
pub(crate) mod reset_clock;
pub(crate) mod user_key;
