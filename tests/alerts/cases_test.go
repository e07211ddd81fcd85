package alerts

import "time"

// alert is an expected alert, with its summary and all its labels except the severity.
type alert struct{ name, labels, summary string }

// Each of the cases has metrics, a time, and all alerts that fire at that time. The metrics come from a recording in
// testdata. For failures that are hard to cause, the case lists the series instead, in promtool's notation: 5x200
// repeats the value 5 for 200 intervals, and 0+5x500 starts at 0 and adds 5 in each of 500 intervals.
var cases = []struct {
	recording      string
	series         []string
	sampleInterval time.Duration // The time between two values of a series. Zero selects the constant interval.
	evalTime       string
	want           []alert
}{
	{recording: "well.txt", evalTime: "1m55s"},
	{recording: "node-down.txt", evalTime: "2m20s", want: []alert{
		{"FlotillaNodeDown", "job: flotilla", "1 node(s) of flotilla are down."},
	}},
	{recording: "majority-down.txt", evalTime: "2m20s", want: []alert{
		{"FlotillaNodeDown", "job: flotilla", "1 node(s) of flotilla are down."},
		{"FlotillaNoQuorum", "job: flotilla", "5 group(s) of flotilla have lost their majority, or a node is cut off from the others."},
		{"FlotillaRequestsFail", "job: flotilla", "flotilla cannot carry out 8.442 requests a second, more than 1% of all."},
	}},
	{series: []string{ // two of three nodes were lost for good, and the groups recovered from the third
		`flotilla_groups{job="a",instance="n1"} 5x200`,
		`flotilla_node_failures_survived{job="a",instance="n1"} 1x20 0x180`,
		`flotilla_groups_short_of_copies{job="a",instance="n1"} 0x20 5x180`,
		`flotilla_groups_with_last_copy{job="a",instance="n1"} 0x20 5x180`,
	}, evalTime: "15m", want: []alert{
		{"FlotillaFewCopies", "job: a", "5 group(s) of a have too few copies. They survive fewer node failures than planned."},
		{"FlotillaLastCopy", "job: a", "5 group(s) of a have only one copy left. If its node fails, data is lost."},
	}},
	{series: []string{ // a node restarts and catches up, which must not raise an alert
		`flotilla_groups{job="a",instance="n1"} 5x200`,
		`flotilla_groups_short_of_copies{job="a",instance="n1"} 0x20 5x60 0x120`,
		`flotilla_groups_with_last_copy{job="a",instance="n1"} 0x200`,
	}, evalTime: "6m"},
	{series: []string{ // n4 had only a short burst of refusals, so it gets no alert
		`flotilla_groups{job="a"} 5x500`,
		`flotilla_memory_waiters{job="a",instance="n1"} 3x500`,
		`flotilla_admission_refusals_total{job="a",instance="n2"} 0+5x500`,
		`flotilla_memory_limit_bytes{job="a",instance="n3"} 100x500`,
		`flotilla_memory_reserved_bytes{job="a",instance="n3"} 22x500`,
		`flotilla_admission_refusals_total{job="a",instance="n4"} 0x100 9000x400`,
	}, evalTime: "15m", want: []alert{
		{"FlotillaMemoryShort", "job: a, instance: n1", "n1 has too little memory for its clients."},
		{"FlotillaMemoryShort", "job: a, instance: n2", "n2 has too little memory for its clients."},
		{"FlotillaMemoryShort", "job: a, instance: n3", "n3 has too little memory for its clients."},
	}},
	{series: []string{ // n1 has repaired its replica, and n2 cannot
		`flotilla_groups{job="a"} 5x500`,
		`flotilla_damage_found_total{job="a",instance="n1"} 0x20 1x480`,
		`flotilla_replicas_damaged{job="a",instance="n1"} 0x20 1x5 0x475`,
		`flotilla_replicas_damaged{job="a",instance="n2"} 1x500`,
		`flotilla_files_damaged{job="a",instance="n3"} 1x500`,
		`flotilla_replicas_differed{job="a",instance="n3"} 1x500`,
		`flotilla_groups_beyond_repair{job="a",instance="n1"} 1x500`,
		`flotilla_verification_overdue{job="a",instance="n1"} 1x500`,
		`flotilla_concerns{job="a",instance="n1",kind="ShardQuarantined"} 1x500`,
	}, evalTime: "35m", want: []alert{
		{"FlotillaReplicasDiffered", "job: a, instance: n3", "n3 has found replicas that differed. The cause is bad memory or a bug."},
		{"FlotillaBeyondRepair", "job: a", "1 group(s) of a have damage that the cluster cannot repair."},
		{"FlotillaShardQuarantined", "job: a", "A moved shard of a differs from its old copies. Requests for its keys fail."},
		{"FlotillaVerificationOverdue", "job: a", "Some data of a has not been checked for damage for three periods of verify-every."},
		{"FlotillaFileDamaged", "job: a, instance: n3", "n3 has a damaged file that it cannot repair."},
		{"FlotillaDamageFound", "job: a, instance: n1", "The disk of n1 has returned damaged data."},
		{"FlotillaDamageNotRepaired", "job: a, instance: n2", "1 damaged replica(s) on n2 have not been repaired."},
	}},
	{recording: "disk-full.txt", evalTime: "1m55s", want: []alert{
		{"FlotillaDiskSpaceLow", "job: flotilla, instance: n1", "n1 has only 60MiB of disk space left. Near the end, it refuses new data."},
		{"FlotillaWritesRefused", "job: flotilla, instance: n1", "n1 refuses new data, because most nodes of a group have no disk space left."},
		{"FlotillaRequestsFail", "job: flotilla", "flotilla cannot carry out 11.65 requests a second, more than 1% of all."},
	}},
	{series: []string{
		`flotilla_nodes_on_probation{job="a",instance="n1"} 1x60`,
		`flotilla_nodes_on_probation{job="a",instance="n2"} 1x60`,
	}, evalTime: "90s", want: []alert{
		{"FlotillaNodeOnProbation", "job: a", "1 node(s) of a are on probation because of their failures."},
	}},
	{series: []string{
		`flotilla_node_slow{job="a",instance="n1",node="1"} 0x60`,
		`flotilla_node_slow{job="a",instance="n1",node="2"} 1x60`,
	}, evalTime: "90s", want: []alert{
		{"FlotillaNodeSlow", "job: a, node: 2", "Node 2 of a is slow, so other nodes lead its groups."},
	}},
	{series: []string{ // in job a, the config group keeps changing its leader; in job b, the stall soon ends
		`flotilla_groups{job="a"} 5x100`,
		`flotilla_concerns{job="a",instance="n1",kind="Stalled"} 1x20 stale _x30 1x20 stale`,
		`flotilla_concerns{job="a",instance="n2",kind="Stalled"} _x25 0 1x20 stale _x28 1x20`,
		`flotilla_groups{job="b"} 5x100`,
		`flotilla_concerns{job="b",instance="n1",kind="Stalled"} 1x30 0x70`,
	}, evalTime: "7m", want: []alert{
		{"FlotillaStalled", "job: a", "An order, a repair or a move in a makes no progress."},
	}},
	{series: []string{`up{job="flotilla"} 0x60`}, evalTime: "3m", want: []alert{
		{"FlotillaSilent", "", "Prometheus gets no metrics from any node of Flotilla. The cluster may be down."},
	}},
	{series: []string{`flotilla_groups{job="a"} 5x60`, `flotilla_groups{job="b"} 5x12 stale`}, evalTime: "5m", want: []alert{
		{"FlotillaSilent", "job: b", "Prometheus gets no metrics from any node of b. The cluster may be down."},
	}},
	{series: []string{
		`flotilla_groups{job="a"} 5x300`,
		`flotilla_groups_without_leader{job="a"} 1x300`,
		`flotilla_groups_without_quorum{job="a"} 0x300`,
		`flotilla_client_request_seconds_bucket{job="a",kind="read",le="0.8192"} 0+90x300`,
		`flotilla_client_request_seconds_bucket{job="a",kind="read",le="1.6384"} 0+100x300`,
		`flotilla_client_request_seconds_bucket{job="a",kind="read",le="+Inf"} 0+100x300`,
		`flotilla_client_request_seconds_bucket{job="a",kind="blocking",le="+Inf"} 0+100x300`,
		`flotilla_proposals_busy_total{job="a",instance="n1"} 0+10x300`,
		`flotilla_log_sync_seconds_bucket{job="a",instance="n1",le="0.1024"} 0x300`,
		`flotilla_log_sync_seconds_bucket{job="a",instance="n1",le="0.2048"} 0+100x300`,
		`flotilla_log_sync_seconds_bucket{job="a",instance="n1",le="+Inf"} 0+100x300`,
		`flotilla_standstills_total{job="a",instance="n1"} 0x200 1x100`,
		`flotilla_moves_held{job="a",instance="n1"} 1x300`,
		`flotilla_transactions_wait_seconds{job="a",instance="n1",for_group="5"} 0+1x300`,
		`flotilla_clock_offset_seconds{job="a",instance="n1",node="2"} -2x300`,
		`flotilla_tls_expiry_timestamp_seconds{job="a",instance="n1"} 865200x300`,
		`flotilla_archive_overdue_seconds{job="a",instance="n1",archive="/b"} 0x240 0+5x60`,
		`flotilla_archive_overdue_seconds{job="a",instance="n2",archive="/b"} 0+5x300`,
		`flotilla_archive_overdue_seconds{job="a",instance="n1",archive="/c"} 0+5x300`,
	}, evalTime: "20m", want: []alert{
		{"FlotillaNoLeader", "job: a", "1 group(s) of a have a majority but no leader. Requests for their shards fail."},
		{"FlotillaRequestsSlow", "job: a", "1% of the reads and writes of a take 1.556s or longer."},
		{"FlotillaOverloaded", "job: a, instance: n1", "n1 refuses 2 requests a second, because it is overloaded."},
		{"FlotillaDiskSlow", "job: a, instance: n1", "The disk of n1 needs 153.6ms for a sync. Writes wait for it."},
		{"FlotillaStandstill", "job: a, instance: n1", "A part of n1 was stuck, so other nodes took over."},
		{"FlotillaMoveHeld", "job: a", "1 move(s) in a cannot finish, because copies of a shard disagree."},
		{"FlotillaTransactionsWait", "job: a, for_group: '5'", "Transactions of a wait for group 5, and keep keys locked."},
		{"FlotillaClockWrong", "job: a, node: '2'", "The clock of node 2 of a is wrong by 2s."},
		{"FlotillaCertificateExpires", "job: a, instance: n1", "The TLS certificate of n1, or its CA, expires in 10d 0h 0m 0s. Then the node is cut off."},
		{"FlotillaArchiveLate", "job: a, archive: /c", "The archive of a at /c has stored nothing for 20m 0s."},
	}},
	{series: []string{
		`flotilla_groups{job="a"} 5x30`,
		`flotilla_source_lag_seconds{job="a",instance="n1"} 600x30`,
		`flotilla_source_lag_seconds{job="a",instance="n2"} 0x30`,
		`flotilla_source_lag_seconds{job="b",instance="n1"} 2x30`,
		`flotilla_source_lag_seconds{job="b",instance="n2"} 0+60x30`, // Only the replicas on n2 lag, not the whole standby.
	}, sampleInterval: time.Minute, evalTime: "10m", want: []alert{
		{"FlotillaSourceLag", "job: a", "The standby or import a is 10m 0s behind its source."},
	}},
	{series: []string{
		`flotilla_groups{job="a"} 5x400`,
		`flotilla_backup_timestamp_seconds{job="a",instance="n1"} 3600x400`,
		`flotilla_backup_timestamp_seconds{job="a",instance="n2"} 0x400`,
	}, sampleInterval: 5 * time.Minute, evalTime: "27h30m", want: []alert{
		{"FlotillaBackupOld", "job: a", "The last complete backup of a is 1d 2h 30m 0s old."},
	}},
}
