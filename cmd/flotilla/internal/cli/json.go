package cli

import (
	"slices"
	"strings"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
	"github.com/flotilla-kv/flotilla/internal/protocol/mapcodec"
)

// These types define the output of -o json. An unknown number is -1, a missing leader is 0, and a missing time is
// "". A field is null or omitted only if a comment or tag says so. The base64 fields hold the exact bytes of a key, and
// are omitted if the key is valid UTF-8.

type StatusJSON struct {
	ClusterID   string      `json:"cluster_id"`
	ClusterName string      `json:"cluster_name,omitempty"`
	Hash        string      `json:"hash"`
	ConfigNum   uint64      `json:"config_num"`
	Nodes       []NodeJSON  `json:"nodes"`
	Groups      []GroupJSON `json:"groups"`
	ShardsTotal uint64      `json:"shards_total"`
	Moves       []MoveJSON  `json:"moves"`
	WaitingFor  []string    `json:"waiting_for"`
	Warnings    []string    `json:"warnings"`
	Advice      []string    `json:"advice"`
	Level       uint32      `json:"level"`
	// TxnWaits lists the transactions that have waited for another group for at least a second.
	TxnWaits []txnWaitJSON `json:"txn_waits"`
	// BackedUp is the time of the last complete backup.
	BackedUp string `json:"backed_up"`
	// Closed is null if the cluster is open.
	Closed *closedJSON `json:"closed"`
	// FailuresSurvived is the number of further node failures after which every group still has a majority. It is
	// negative if a group has already lost its majority. FailuresPlanned is the same number with all replicas in
	// place.
	FailuresSurvived int                  `json:"failures_survived"`
	FailuresPlanned  int                  `json:"failures_planned"`
	Verification     *report.Verification `json:"verification"`
	Health           report.Health        `json:"health"`
	// Progress is null if nothing is being copied.
	Progress *report.Progress `json:"progress"`
	// Pause is null unless copies are paused, and Cancellation is null unless all copies are cancelled.
	Pause        *report.Hold `json:"pause"`
	Cancellation *report.Hold `json:"cancellation"`
}

// closedJSON says why a cluster does not serve as usual.
type closedJSON struct {
	Reason string `json:"reason"` // "restore", "follow", "import" or "freeze"
	Name   string `json:"name"`
	// LagMs is how far a standby or an import is behind its source.
	LagMs int64 `json:"lag_ms"`
}

func toClosedJSON(s *flotillav1.ClusterStatus) *closedJSON {
	c, isClosed := report.ClosedStateOfCluster(s, time.Now())
	if !isClosed {
		return nil
	}
	return &closedJSON{Reason: strings.ToLower(c.Reason.String()), Name: c.Name, LagMs: c.Lag.Milliseconds()}
}

type txnWaitJSON struct {
	Group    uint64 `json:"group"`
	ForGroup uint64 `json:"for_group"`
	// Decided is true if ForGroup still has to apply the transactions, and false if it still has to decide them.
	Decided bool   `json:"decided"`
	Count   uint64 `json:"count"`
	// Keys is the number of keys that the transactions lock in Group.
	Keys uint64 `json:"keys"`
	// Since is the time at which the oldest transaction began to wait.
	Since string `json:"since"`
}

type NodeJSON struct {
	ID         uint64 `json:"id"`
	Name       string `json:"name"`
	State      string `json:"state"`
	Zone       string `json:"zone"`
	Addr       string `json:"addr"`
	GossipAddr string `json:"gossip_addr"`
	RespAddr   string `json:"resp_addr"`
	HTTPAddr   string `json:"http_addr"`
	Leaders    int64  `json:"leaders"`
	Replicas   int64  `json:"replicas"`
	Version    string `json:"version"` // empty if unknown
	// Protocol is the highest feature level that the node supports, or 0 if unknown.
	Protocol uint32 `json:"protocol"`
	// Level is the feature level that the node's files are prepared for, or 0 if unknown.
	Level uint32 `json:"level"`
	// StoredBytes estimates the size of all replicas on the node, and LedBytes that of the groups that it leads.
	StoredBytes uint64 `json:"stored_bytes"`
	LedBytes    uint64 `json:"led_bytes"`
	DiskFree    uint64 `json:"disk_free"`
	DiskTotal   uint64 `json:"disk_total"` // 0 if unknown
	Cores       uint32 `json:"cores"`      // 0 if unknown
	// Millicores is the CPU limit in thousandths of a core, or 0 if there is none.
	Millicores uint32 `json:"millicores"`
	// The following fields are 0 if unknown.
	BusyCores   float32 `json:"busy_cores"`
	MemoryBytes uint64  `json:"memory_bytes"`
	UptimeMs    int64   `json:"uptime_ms"`
	// Store is null if the node is down.
	Store *report.Store `json:"store"`
	// MaintenanceUntil is in RFC 3339. It is left out unless the node is in maintenance.
	MaintenanceUntil string `json:"maintenance_until,omitempty"`
}

type GroupJSON struct {
	ID         uint64        `json:"id"`
	LeaderNode uint64        `json:"leader_node"`
	Term       int64         `json:"term"`
	Replicas   []replicaJSON `json:"replicas"`
	Shards     uint64        `json:"shards"`
	// Bytes estimates the size of one replica.
	Bytes int64 `json:"bytes"`
}

type replicaJSON struct {
	ReplicaID uint64 `json:"replica_id"`
	NodeID    uint64 `json:"node_id"`
	Role      string `json:"role"`
	MatchLag  int64  `json:"match_lag"`
	// Suspect is true if the replica has lost log entries. It does not count towards a majority until the leader has
	// caught it up.
	Suspect bool `json:"suspect"`
	// Damaged is true if a part of its data is unreadable.
	Damaged bool `json:"damaged,omitempty"`
}

type MoveJSON struct {
	ID         uint64 `json:"id"`
	Shard      uint64 `json:"shard"`
	From       uint64 `json:"from"`
	To         uint64 `json:"to"`
	Phase      string `json:"phase"`
	WaitingFor string `json:"waiting_for"`
	BytesDone  int64  `json:"bytes_done"`
	BytesTotal int64  `json:"bytes_total"`
	BytesPerS  int64  `json:"bytes_per_s"`
	PauseUs    int64  `json:"pause_us"`
	Verified   bool   `json:"verified"`
	Started    string `json:"started"`
	Ended      string `json:"ended"`
	Reason     string `json:"reason"`
}

type ShardJSON struct {
	Shard      uint64 `json:"shard"`
	Group      uint64 `json:"group"`
	Generation uint64 `json:"generation"`
	State      string `json:"state"`
	Keys       int64  `json:"keys"`
	Bytes      int64  `json:"bytes"`
}

type LocateJSON struct {
	Key        string `json:"key"`
	KeyBase64  string `json:"key_base64,omitempty"`
	Shard      uint64 `json:"shard"`
	Group      uint64 `json:"group"`
	LeaderNode uint64 `json:"leader_node"`
}

type ConfigJSON struct {
	Num     uint64            `json:"num"`
	Created string            `json:"created"`
	Reason  string            `json:"reason"`
	Groups  []configGroupJSON `json:"groups"`
	Shards  []uint64          `json:"shards"`
}

type configGroupJSON struct {
	ID       uint64       `json:"id"`
	Replicas []memberJSON `json:"replicas"`
}

type memberJSON struct {
	ReplicaID uint64 `json:"replica_id"`
	NodeID    uint64 `json:"node_id"`
}

func ToStatusJSON(s *flotillav1.ClusterStatus) StatusJSON {
	health := report.Judge(s, time.Now())
	warnings := health.Texts(report.Warning)
	for _, text := range s.Warnings { // Judge rates some of these as problems, but scripts expect them as warnings.
		if !slices.Contains(warnings, text) {
			warnings = append(warnings, text)
		}
	}
	return StatusJSON{
		ClusterID:   s.ClusterId,
		ClusterName: s.ClusterName,
		Hash:        mapcodec.DecodeHash(s.Hash).String(),
		ConfigNum:   s.ConfigNum,
		Nodes:       report.ConvertAll(s.Nodes, ToNodeJSON),
		Groups:      report.ConvertAll(s.Groups, ToGroupJSON),
		ShardsTotal: s.ShardsTotal,
		Moves:       report.ConvertAll(s.Moves, ToMoveJSON),
		WaitingFor:  report.ConvertAll(s.WaitingFor, PlainText),
		Warnings:    warnings,
		Advice:      report.ConvertAll(s.Advice, PlainText),
		Level:       s.Level,
		TxnWaits: report.ConvertAll(s.TxnWaits, func(w *flotillav1.TxnWait) txnWaitJSON {
			since := time.Now().Add(-report.LongestTxnWait(w)).UTC().Format(time.RFC3339)
			return txnWaitJSON{Group: w.Group, ForGroup: w.ForGroup, Decided: w.Decided, Count: w.Count, Keys: w.Keys, Since: since}
		}),
		BackedUp:         LastBackupText(s),
		Verification:     report.VerificationOf(s),
		Closed:           toClosedJSON(s),
		FailuresSurvived: health.Survival.Failures,
		FailuresPlanned:  health.Survival.PlannedFailures,
		Health:           health,
		Pause:            report.PauseOf(s.Holds, time.Now()),
		Cancellation:     report.CancellationOf(s.Holds, time.Now()),
		Progress:         report.ProgressOf(s),
	}
}

func ToMoveJSON(m *flotillav1.Move) MoveJSON {
	return MoveJSON{ID: m.Id, Shard: m.Shard, From: m.From, To: m.To, Phase: m.Phase, WaitingFor: m.WaitingFor,
		BytesDone: m.BytesDone, BytesTotal: m.BytesTotal, BytesPerS: bytesPerSecond(m, time.Now()), PauseUs: m.PauseUs, Verified: m.Verified, Started: m.Started, Ended: m.Ended, Reason: m.Reason}
}

func ToNodeJSON(n *flotillav1.NodeStatus) NodeJSON {
	return NodeJSON{
		ID:          n.Node.GetId(),
		Name:        n.Node.GetName(),
		State:       n.Node.GetState(),
		Zone:        n.Node.GetZone(),
		Addr:        n.Node.GetAddr(),
		GossipAddr:  n.Node.GetGossipAddr(),
		RespAddr:    n.Node.GetRespAddr(),
		HTTPAddr:    n.Node.GetHttpAddr(),
		Leaders:     n.Leaders,
		Replicas:    n.Replicas,
		Version:     n.Version,
		Protocol:    n.Protocol,
		Level:       n.Level,
		StoredBytes: n.StoredBytes,
		LedBytes:    n.LedBytes,
		DiskFree:    n.DiskFree,
		DiskTotal:   n.DiskTotal,
		Cores:       n.Cores,
		Millicores:  n.Millicores,
		Store:       report.StoreOf(n),
		BusyCores:   n.Vitals.GetBusyCores(),
		MemoryBytes: n.Vitals.GetMemoryBytes(),
		UptimeMs:    n.Vitals.GetUptimeMs(),

		MaintenanceUntil: report.MaintenanceEnd(n),
	}
}

func ToGroupJSON(g *flotillav1.GroupStatus) GroupJSON {
	bytes := int64(-1)
	if g.Size != nil {
		bytes = int64(g.Size.Bytes)
	}
	return GroupJSON{
		Bytes:      bytes,
		ID:         g.Id,
		LeaderNode: g.LeaderNode,
		Term:       g.Term,
		Replicas: report.ConvertAll(g.Replicas, func(r *flotillav1.ReplicaStatus) replicaJSON {
			return replicaJSON{ReplicaID: r.ReplicaId, NodeID: r.NodeId, Role: r.Role, MatchLag: r.MatchLag, Suspect: r.Suspect,
				Damaged: r.Damaged}
		}),
		Shards: g.Shards,
	}
}

func ToShardJSON(s *flotillav1.ShardStatus) ShardJSON {
	return ShardJSON{Shard: s.Shard, Group: s.Group, Generation: s.Generation, State: s.State, Keys: s.Keys, Bytes: s.Bytes}
}

func ToConfigJSON(c *flotillav1.Config) ConfigJSON {
	return ConfigJSON{
		Num:     c.Num,
		Created: c.Created,
		Reason:  c.Reason,
		Groups: report.ConvertAll(c.Groups, func(g *flotillav1.Group) configGroupJSON {
			return configGroupJSON{
				ID: g.Id,
				Replicas: report.ConvertAll(g.Members, func(m *flotillav1.GroupMember) memberJSON {
					return memberJSON{ReplicaID: m.ReplicaId, NodeID: m.NodeId}
				}),
			}
		}),
		Shards: report.ConvertAll(c.Shards, func(group uint64) uint64 { return group }),
	}
}

// PlainText is the identity function, for use with report.ConvertAll.
func PlainText(text string) string { return text }

// LastBackupText returns when the last complete backup was made, or "".
func LastBackupText(s *flotillav1.ClusterStatus) string {
	last := report.LastBackup(s)
	if last == 0 {
		return ""
	}
	return time.UnixMilli(last).UTC().Format(time.RFC3339)
}
