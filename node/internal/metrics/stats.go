package metrics

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/flotilla-kv/flotilla/internal/redis/pubsub"
	"github.com/flotilla-kv/flotilla/internal/redis/resp"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/shardkv"
)

// Stats are the counters of the node's parts.
type Stats struct {
	multiraft.Stats
	Keys   shardkv.Stats
	PubSub pubsub.Stats
	RESP   resp.Stats
}

// ExportStats exports the counters of the node's parts. read returns false before the node has a host.
func (m *Metrics) ExportStats(read func() (Stats, bool)) {
	m.registry.MustRegister(&statsCollector{read: read, series: statsSeries()})
}

// series is a metric whose value comes from Stats.
type series struct {
	desc  *prometheus.Desc
	kind  prometheus.ValueType
	value func(Stats) float64
}

func statsSeries() []series {
	var all []series
	add := func(kind prometheus.ValueType, name, help string, value func(Stats) float64) {
		all = append(all, series{prometheus.NewDesc("flotilla_"+name, help, nil, nil), kind, value})
	}
	count := func(name, help string, value func(Stats) uint64) {
		add(prometheus.CounterValue, name, help, func(s Stats) float64 { return float64(value(s)) })
	}
	gauge := func(name, help string, value func(Stats) float64) {
		add(prometheus.GaugeValue, name, help, value)
	}
	count("worker_turns_total", "Turns of all workers.", func(s Stats) uint64 { return s.Turns })
	count("log_appends_total", "Writes passed to the log, at most one for each turn.", func(s Stats) uint64 { return s.Appends })
	count("entries_proposed_total", "Entries proposed by leaders on this node.", func(s Stats) uint64 { return s.EntriesProposed })
	count("commands_proposed_total", "Commands in the entries that leaders on this node have proposed.", func(s Stats) uint64 { return s.CommandsProposed })
	count("entries_applied_total", "Entries applied by replicas on this node.", func(s Stats) uint64 { return s.EntriesApplied })
	count("proposals_busy_total", "Proposals and reads refused because of load.", func(s Stats) uint64 { return s.Busy })
	count("leader_changes_total", "Changes of leaders, as seen by the replicas on this node.", func(s Stats) uint64 { return s.LeaderChanges })
	count("raft_messages_dropped_total", "Raft messages dropped because there was no room or no address.", func(s Stats) uint64 { return s.MessagesDropped })
	count("raft_messages_refused_total", "Raft messages refused by a core.", func(s Stats) uint64 { return s.MessagesRefused })
	count("raft_messages_unknown_group_total", "Raft messages for a group that is not on this node.", func(s Stats) uint64 { return s.UnknownGroup })
	count("snapshots_sent_total", "Snapshots sent to followers.", func(s Stats) uint64 { return s.SnapshotsSent })
	count("snapshots_failed_total", "Snapshots that could not be sent.", func(s Stats) uint64 { return s.SnapshotsFailed })
	count("snapshots_installed_total", "Snapshots installed on this node.", func(s Stats) uint64 { return s.SnapshotsInstalled })
	count("state_flushes_total", "Flushes of the state store started by the host.", func(s Stats) uint64 { return s.Flushes })
	count("standstills_total", "How often the node fell silent because a worker, an applier or the log made no progress.", func(s Stats) uint64 { return s.Standstills })
	gauge("groups", "Replicas on this node.", func(s Stats) float64 { return float64(s.Groups) })
	gauge("groups_awake", "Replicas that are awake.", func(s Stats) float64 { return float64(s.Awake) })
	gauge("groups_led", "Groups led by this node.", func(s Stats) float64 { return float64(s.Leaders) })
	gauge("in_flight_bytes", "Bytes of unanswered proposals.", func(s Stats) float64 { return float64(s.InFlightBytes) })
	gauge("reads_waiting", "Unanswered reads.", func(s Stats) float64 { return float64(s.ReadsWaiting) })
	count("scans_merged_total", "Requests of scans that got one page for all shards of a group.", func(s Stats) uint64 { return s.Keys.Scans.Merged })
	count("scans_declined_total", "Requests for such a page that got a page for each shard, usually because the range has many keys.", func(s Stats) uint64 { return s.Keys.Scans.Declined })
	count("scan_seeks_total", "Shards in which scans of several shards had to seek, including loads of the cache of names.", func(s Stats) uint64 { return s.Keys.Scans.Seeks })
	count("name_cache_loads_total", "Ranges that were loaded into the cache of names.", func(s Stats) uint64 { return s.Keys.Scans.Loads })
	count("name_cache_names_read_total", "Names that were read from the store because they were not cached.", func(s Stats) uint64 { return s.Keys.Scans.NamesRead })
	count("name_cache_drops_total", "Ranges that have left the cache of names, because they were unused or outdated, or for lack of memory.", func(s Stats) uint64 { return s.Keys.Scans.Drops })
	gauge("name_cache_names", "Names in the cache of names.", func(s Stats) float64 { return float64(s.Keys.Scans.CachedNames) })
	gauge("name_cache_bytes", "The memory of the cache of names.", func(s Stats) float64 { return float64(s.Keys.Scans.CacheBytes) })
	gauge("name_cache_limit_bytes", "The memory that the cache of names may use.", func(s Stats) float64 { return float64(s.Keys.Scans.CacheBytesMax) })
	count("watch_events_total", "Changes sent to watches.", func(s Stats) uint64 { return s.Keys.WatchEvents })
	count("watch_compacted_total", "Shards for which a watch was reset, because the changes that it needed are no longer kept.", func(s Stats) uint64 { return s.Keys.WatchesCompacted })
	count("shards_moved_total", "Shards that have moved to groups led by this node.", func(s Stats) uint64 { return s.Keys.ShardsMoved })
	gauge("watches", "Watch streams.", func(s Stats) float64 { return float64(s.Keys.Watches) })
	gauge("requests_parked", "Requests that wait for a moving shard.", func(s Stats) float64 { return float64(s.Keys.Parked) })
	count("transactions_committed_total", "Transactions on several shards that groups led by this node have decided. That includes reads that had to lock their keys. Redis commands that share a batch count as one.", func(s Stats) uint64 { return s.Keys.TxnsCommitted })
	count("transaction_bundles_total", "Commits in groups led by this node that several transactions on a hot key have shared.", func(s Stats) uint64 { return s.Keys.TxnBundles })
	count("transactions_aborted_total", "Transactions on several shards that had locked keys in groups led by this node and were given up.", func(s Stats) uint64 { return s.Keys.TxnsAborted })
	count("lock_waits_total", "Requests that had to wait for a key that a transaction had locked.", func(s Stats) uint64 { return s.Keys.LockWaits })
	gauge("transactions_open", "Transactions on several shards that still need another group, in groups led by this node.", func(s Stats) float64 { return float64(s.Keys.TxnsOpen) })
	gauge("requests_locked_out", "Requests that wait for a key that a transaction has locked.", func(s Stats) float64 { return float64(s.Keys.LockWaiting) })
	gauge("backup_timestamp_seconds", "When the last complete backup was made, in Unix time; 0 if there was none.", func(s Stats) float64 { return float64(s.Keys.BackedUp) / 1000 })
	gauge("source_lag_seconds", "How far a standby or an import is behind its source; 0 if the cluster is neither.",
		func(s Stats) float64 { return s.Keys.SourceLag.Seconds() })
	gauge("expiry_lag_seconds", "How long the oldest expired key on this node has waited for its removal; 0 if removal keeps up.",
		func(s Stats) float64 { return s.Keys.ExpiryLag.Seconds() })
	gauge("views", "Views of clients that this node keeps, including those of long scans.", func(s Stats) float64 { return float64(s.Keys.Views.Views) })
	gauge("view_memory_bytes", "Memory that these views take; the limit is an eighth of the node's.",
		func(s Stats) float64 { return float64(s.Keys.Views.Bytes) })
	gauge("view_oldest_seconds", "Age of the oldest of these views.", func(s Stats) float64 { return s.Keys.Views.OldestAge.Seconds() })
	count("views_dropped_total", "Views that this node has dropped for lack of memory or disk space.",
		func(s Stats) uint64 { return s.Keys.Views.Dropped })
	gauge("pubsub_channels", "Channels with subscribers on this node.", func(s Stats) float64 { return float64(s.PubSub.Channels + s.PubSub.ShardChannels) })
	gauge("pubsub_patterns", "Patterns with subscribers on this node.", func(s Stats) float64 { return float64(s.PubSub.Patterns) })
	count("pubsub_published_total", "Messages that clients of this node have published.", func(s Stats) uint64 { return s.PubSub.Published })
	count("pubsub_delivered_total", "Messages passed to clients of this node, counted for each subscription.", func(s Stats) uint64 { return s.PubSub.Delivered })
	count("pubsub_dropped_total", "Published messages that did not reach another node, counted for each node, or that reached this one too late to keep their order.", func(s Stats) uint64 { return s.PubSub.Dropped })
	count("pubsub_slow_subscribers_total", "Clients disconnected because they read their messages too slowly.", func(s Stats) uint64 { return uint64(s.RESP.SlowSubscribers) + s.PubSub.SlowListeners })
	gauge("apply_lag_entries", "Entries that are committed but not applied.", func(s Stats) float64 { return float64(s.ApplyLag) })
	return all
}

// statsCollector reads the counters once for each scrape.
type statsCollector struct {
	read   func() (Stats, bool)
	series []series
}

// Describe lists the series; see prometheus.Collector.
func (c *statsCollector) Describe(descs chan<- *prometheus.Desc) {
	for _, s := range c.series {
		descs <- s.desc
	}
}

// Collect returns their values. Before the node has a host, there are none.
func (c *statsCollector) Collect(metrics chan<- prometheus.Metric) {
	stats, hasHost := c.read()
	if !hasHost {
		return
	}
	for _, s := range c.series {
		metrics <- prometheus.MustNewConstMetric(s.desc, s.kind, s.value(stats))
	}
}
