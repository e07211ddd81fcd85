package moves

import (
	"fmt"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// ReportEnded returns the status of a move that is no longer running. The entry move identifies it, and the parameter
// record is the shard's record at the target.
func ReportEnded(move *machine.MoveEntry, record *machine.ShardRecord) (*flotillav1.MoveReport, error) {
	r := &flotillav1.MoveReport{Id: uint64(move.ID), Shard: uint64(move.Shard), BytesTotal: -1}
	switch {
	case record.Migration > move.ID:
		return nil, fmt.Errorf("shard %d has seen migration %d", move.Shard, record.Migration)
	case record.State.Serves():
		r.Phase = "done"
		r.PauseUs = record.PauseMicros
		r.BytesDone = int64(record.CopiedBytes)
		r.BytesTotal = int64(record.CopiedBytes)
	case record.State == machine.ShardImporting:
		// An import has begun or ended since the caller checked.
		return nil, ErrChanged
	case record.Generation > move.Generation:
		r.Phase = "failed"
	default:
		r.Phase = "cancelled"
	}
	return r, nil
}

// Report returns the status of a running import. It has more details if this node leads the group.
func (m *Importers) Report(group raft.GroupID, status *machine.ImportStatus, now time.Time) *flotillav1.MoveReport {
	r := &flotillav1.MoveReport{Id: uint64(status.Record.Migration), Shard: uint64(status.Shard), BytesDone: int64(status.Import.Digest.Bytes()), BytesTotal: -1, Attempt: status.Import.Attempt}
	v := m.byID[ImportID{group, status.Shard, status.Record.Migration}]
	switch {
	case status.Record.State != machine.ShardImporting:
		r.Phase = "verifying"
		r.PauseUs = status.Record.PauseMicros
		r.BytesDone = int64(status.Record.CopiedBytes)
		r.BytesTotal = int64(status.Record.CopiedBytes)
		if v != nil {
			// Only the bytes that this leader has compared are known.
			r.BytesDone = min(int64(v.comparison.bytes), r.BytesTotal)
		}
	case !status.Import.HasAllChunks:
		r.Phase = "importing"
	case v != nil && v.phase == handingOff:
		r.Phase = "handing-off"
	default:
		r.Phase = "catching-up"
	}
	if v == nil {
		return r
	}
	if v.report.totalBytes > 0 && r.BytesTotal < 0 {
		r.BytesTotal = int64(v.report.totalBytes)
	}
	if v.handOff.pause > 0 {
		r.PauseUs = v.handOff.pause.Microseconds()
	}
	r.CancelRefused = v.cancelRefused
	r.Held = v.hold.wait.isOn()
	r.Comparing = v.report.isSourceComparing
	waitingFor, since := v.report.waitingFor, v.report.waitingSince
	if readAt := v.comparison.readAt; v.isByDigests && !readAt.IsZero() && now.Sub(readAt) >= ScanIdleMax {
		waitingFor = fmt.Sprintf("the leader of group %d to read the shard (its scan makes no progress)", group)
		since = readAt
		r.Comparing = false
	}
	if waitingFor != "" {
		r.WaitingFor = fmt.Sprintf("%s, for %v", waitingFor, now.Sub(since).Round(100*time.Millisecond))
	}
	return r
}
