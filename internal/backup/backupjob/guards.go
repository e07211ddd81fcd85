package backupjob

import (
	"context"
	"fmt"
	"io"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/ops/admin"
	"github.com/flotilla-kv/flotilla/internal/protocol/waits"
	"github.com/flotilla-kv/flotilla/raft"
)

// check refuses a backup that would do harm, before the location (the backups' directory or bucket) is locked or changes
// its owner. A location belongs to one cluster, and a take-over gives it to another.
func (b *Creation) check(ctx context.Context) error {
	s, err := b.Cluster.Status(ctx, false /* shards */)
	takesOver := b.Options.TakeOver && !backup.IsOwner(ctx, b.nodes, b.Repository)
	if isExcused := b.Options.AcceptLoss && admin.IsDenied(err); err != nil && takesOver && !isExcused {
		return fmt.Errorf("nothing was changed: cannot check whether this cluster may replace the owner of %s: %w", b.Repository, err)
	}
	b.statusErr = err
	// The backup itself does not need the status, and the user may lack the right to see it. In that case s is nil.
	if err := refuseLostShards(s); err != nil {
		return err
	}
	if err := refuseUnreadable(s); err != nil {
		return err
	}
	b.mustKeepAll = reportsBrokenValues(s)
	if b.mustKeepAll && b.Retention > 0 {
		fmt.Fprintln(b.Stderr, retentionSuspendedText)
	}
	if takesOver {
		return b.checkTakeOver(ctx, s)
	}
	return nil
}

// refuseUnreadable returns an error if no replica of a data group can be copied, and none will be repaired.
func refuseUnreadable(s *flotillav1.ClusterStatus) error {
	for _, loss := range s.GetVerification().GetLosses() {
		if !loss.Disputed && loss.Group != uint64(raft.ConfigGroup) {
			return fmt.Errorf("no backup was made, because group %d cannot be copied: %s. flotilla status says what to do", loss.Group, loss.Reason)
		}
	}
	return nil
}

// refuseLostShards returns an error if any shard is lost. Such a backup cannot be restored, and with --keep it would
// replace older backups that still contain the lost keys.
func refuseLostShards(s *flotillav1.ClusterStatus) error {
	if line := lostShardsLine(s); line != "" {
		return fmt.Errorf("no backup was made, because it could not be restored. The cluster is waiting for %s", line)
	}
	return nil
}

// retentionUncheckedText explains why nothing is deleted without the status.
const retentionUncheckedText = "--keep deletes nothing, because it is unknown whether shards are lost"

// lostShardsLine returns the first line of the status that reports lost shards, or "".
func lostShardsLine(s *flotillav1.ClusterStatus) string {
	return waits.First(waits.OfCluster(s), flotillav1.Wait_LOST_SHARDS).GetText()
}

// An archive checks for lost shards only once a minute, because a request for the status involves all nodes.
const (
	lostShardsEvery   = time.Minute
	lostShardsTimeout = 5 * time.Second
)

// lostShardsWatch tells the operator of an archive when shards are lost, and when they are back.
type lostShardsWatch struct {
	cluster   *admin.Client
	out       io.Writer
	areLost   bool
	checkedAt time.Time
	// hasBrokenValues is true if the same status has reported values that lack a page.
	hasBrokenValues bool
	// isBlind is true if the user may not see the status.
	isBlind bool
}

// mustKeepAll reports whether outdated backups may have the only copies of some keys.
func (w *lostShardsWatch) mustKeepAll() bool { return w.hasBrokenValues || w.isBlind }

// check requests the status. If that fails, it keeps the previous result.
func (w *lostShardsWatch) check(ctx context.Context) {
	w.checkedAt = time.Now()
	ctx, cancel := context.WithTimeout(ctx, lostShardsTimeout)
	defer cancel()
	s, err := w.cluster.Status(ctx, false /* shards */)
	if admin.IsDenied(err) && !w.isBlind {
		w.isBlind = true
		fmt.Fprintf(w.out, "The archive continues, but %s: %v\n", retentionUncheckedText, err)
	}
	if err != nil {
		return
	}
	w.isBlind = false
	line := lostShardsLine(s)
	switch {
	case line != "" && !w.areLost:
		fmt.Fprintf(w.out, "The archive continues, but times at which shards are lost cannot be restored. "+
			"The cluster is waiting for %s\n", line)
	case line == "" && w.areLost:
		fmt.Fprintln(w.out, "The cluster no longer reports lost shards. Make a new backup with flotilla backup create")
	}
	w.areLost = line != ""
	if reportsBrokenValues(s) && !w.hasBrokenValues {
		fmt.Fprintln(w.out, retentionSuspendedText)
	}
	w.hasBrokenValues = reportsBrokenValues(s)
}

// checkTakeOver returns an error unless the cluster can plausibly replace the owner of the location. After a
// take-over, restores use this cluster's backups by default, and the previous owner can no longer store any.
func (b *Creation) checkTakeOver(ctx context.Context, s *flotillav1.ClusterStatus) error {
	problem := ""
	for _, g := range s.GetGroups() {
		switch closedState := g.GetClosure(); {
		case closedState == nil:
		case closedState.GetReason() == flotillav1.Closure_FREEZE:
			problem = "is frozen"
		default:
			return fmt.Errorf("nothing was changed: this cluster cannot be backed up while it is a standby, or during "+
				"a restore or an import (%s). A standby is opened with flotilla take-over", closedState.GetName())
		}
	}
	if b.Options.AcceptLoss || backup.IsReplaced(ctx, b.Repository, s.GetClusterId()) { // backup.Create checks a replaced cluster itself.
		return nil
	}
	listing, err := backup.ListRecords(ctx, b.Repository)
	if err != nil {
		return err
	}
	last := new(backup.Record)
	if n := len(listing.Records); n > 0 {
		last = listing.Records[n-1]
	}
	// A damaged record may be the only sign that another cluster has stored something.
	if damaged := listing.DamagedAfter(last); damaged != "" && (last.ClusterID == "" || last.ClusterID == s.GetClusterId()) {
		return fmt.Errorf("nothing was changed: record %s is damaged, so it is unknown which cluster last wrote to %s. "+
			"If this cluster replaces that one, add --accept-loss", damaged, b.Repository)
	}
	if len(listing.Records) == 0 {
		return nil
	}
	if last.ClusterID == s.GetClusterId() {
		return b.Confirm(fmt.Sprintf("Another cluster has taken %s over, and has stored nothing there yet. "+
			"If it serves clients, it can then make no backups.", b.Repository))
	}
	if problem == "" && CountKeys(ctx, b.Cluster) == 0 {
		problem = "has no keys"
	}
	if problem != "" {
		return fmt.Errorf("nothing was changed: the cluster at %s %s, and restores would use its backups instead of those "+
			"of cluster %s. Check --server, restore a backup first, or add --accept-loss", b.Cluster.Server, problem, last.ClusterID)
	}
	return b.Confirm(fmt.Sprintf("Cluster %s last wrote to %s at %s. Its backups and its archive will stop, "+
		"and restores will use the backups of the cluster at %s.",
		last.ClusterID, b.Repository, backup.TimeText(last.Time().UnixMilli()), b.Cluster.Server))
}
