package damagecheck

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/storage/filecheck"
	"github.com/flotilla-kv/flotilla/node/internal/findings"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv"
)

// Groups is the part of shardkv.Server that knows what the records of a replica mean.
type Groups interface {
	ShardsIn(group raft.GroupID, lo, hi []byte) (shards []shardmap.ShardID, hasOtherRecords bool)
	ValueChecks() shardkv.ValueChecks
}

// Checker does a node's part of flotilla verify and of the background verification: it reads the node's files, and compares
// the replicas of groups that the node leads. It implements shardctrler.Checker, through which the config group asks for
// the checks and gets their results.
type Checker struct {
	Self func() raft.NodeID
	// Host returns nil before the node has an identity.
	Host     func() *multiraft.Host
	Groups   Groups
	States   *statestore.Store
	Files    *filecheck.Checker
	Findings *findings.Reporter
	// Life is canceled when the node stops. That ends the checks of files.
	Life context.Context
}

// checkFiles reads the files of a group now, or all files for group 0. Calls run one at a
// time, and fail with filecheck.ErrBusy if too many wait. progress may be nil.
func (c *Checker) checkFiles(ctx context.Context, group raft.GroupID, progress func(done, total int64)) (filecheck.Pass, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(c.Life, cancel)()
	return c.Files.Check(ctx, group, progress)
}

// CheckFiles implements shardctrler.Checker.
func (c *Checker) CheckFiles(ctx context.Context, group raft.GroupID, progress func(done, total int64)) (*flotillav1.CheckProgress, error) {
	lastFinding := c.Findings.LastNumber()
	pass, err := c.checkFiles(ctx, group, progress)
	if err != nil {
		return nil, err
	}
	var damaged []raft.GroupID
	for _, key := range pass.Damaged {
		if !c.States.Replica(key).Different() {
			damaged = append(damaged, key.Group)
		}
	}
	// A replica that was repaired during the check is no longer marked as damaged, but the journal of findings
	// lists it.
	for _, f := range c.Findings.After(lastFinding) {
		if f.Kind == shardctrler.FindingDamaged && f.Group != 0 && (group == 0 || group == f.Group) {
			damaged = append(damaged, f.Group)
		}
	}
	self := c.Self()
	result := &flotillav1.CheckProgress{BytesDone: pass.Bytes, BytesTotal: pass.Bytes}
	for _, g := range slices.Compact(slices.Sorted(slices.Values(damaged))) {
		result.Verdicts = append(result.Verdicts,
			&flotillav1.ReplicaVerdict{Group: uint64(g), NodeId: uint64(self), Kind: flotillav1.ReplicaVerdict_UNREADABLE})
	}
	for _, p := range pass.Problems {
		result.Files = append(result.Files,
			&flotillav1.FileProblem{Path: strings.ToValidUTF8(p.Path, "?"), Cause: strings.ToValidUTF8(p.Cause, "?"), Repaired: p.Repaired})
	}
	return result, nil
}

// CompareRange implements shardctrler.Checker.
func (c *Checker) CompareRange(ctx context.Context, r *flotillav1.CompareRangeRequest) (*flotillav1.CompareRangeResponse, error) {
	host := c.Host()
	if host == nil {
		return nil, errors.New("this node has no replicas yet")
	}
	group, from := raft.GroupID(r.Group), r.From
	if len(from) == 0 {
		from = nil
	}
	comparison, err := host.CompareTrusting(ctx, group, statestore.KeyRange{Lo: from}, raft.NodeID(r.TrustedNode))
	if err != nil {
		return nil, err
	}
	response := &flotillav1.CompareRangeResponse{Next: comparison.Next, Bytes: comparison.Bytes}
	for _, v := range comparison.Replicas {
		response.Verdicts = append(response.Verdicts, &flotillav1.ReplicaVerdict{Group: uint64(group), NodeId: uint64(v.Member.Node),
			Kind: verdictKind(v.Finding), Reason: strings.ToValidUTF8(v.Reason, "?")})
		response.NeedsCopy = response.NeedsCopy || v.NeedsCopy
	}
	if slices.ContainsFunc(comparison.Replicas, findings.IsDisputed) {
		response.DisputedShards = c.shardsIn(group, disputedRanges(comparison))
	}
	return response, c.checkValues(ctx, group, from, response)
}

// checkValues looks for broken values in a range that was compared. If that takes too long, it makes the next range
// begin earlier.
func (c *Checker) checkValues(ctx context.Context, group raft.GroupID, from []byte, response *flotillav1.CompareRangeResponse) error {
	names, next, err := c.Groups.ValueChecks().Check(ctx, group, statestore.KeyRange{Lo: from, Hi: response.Next})
	response.BrokenKeys = names
	if next != nil {
		response.Next = next
	}
	if statestore.IsDamage(err) || errors.Is(err, multiraft.ErrDamaged) {
		// The replica is marked now. The verdicts must not be lost, because they may show further damage.
		return nil
	}
	return err
}

// disputedRanges returns the key ranges in which replicas may differ. A long list of
// differences may have been truncated, so the rest of the compared range counts too.
func disputedRanges(c multiraft.Comparison) (ranges []statestore.KeyRange) {
	// A list of at most this many differences is known to be complete.
	const completeListMax = 8
	for _, v := range c.Replicas {
		for _, d := range v.Differences {
			ranges = append(ranges, statestore.KeyRange{Lo: d.Key, Hi: append(slices.Clip(d.Key), 0)})
		}
		if len(v.Differences) > completeListMax {
			ranges[len(ranges)-1].Hi = c.Next
		}
	}
	return ranges
}

func verdictKind(f multiraft.Finding) flotillav1.ReplicaVerdict_Kind {
	switch f {
	case multiraft.Equal:
		return flotillav1.ReplicaVerdict_EQUAL
	case multiraft.Unreadable:
		return flotillav1.ReplicaVerdict_UNREADABLE
	case multiraft.Different:
		return flotillav1.ReplicaVerdict_DIFFERENT
	case multiraft.Disputed:
		return flotillav1.ReplicaVerdict_DISPUTED
	}
	return flotillav1.ReplicaVerdict_NOT_CHECKED
}

// shardsIn returns the shards with keys in the given ranges of a replica, in ascending
// order. It returns nil if the ranges include records that belong to the whole group, because every
// shard may then be affected.
func (c *Checker) shardsIn(group raft.GroupID, ranges []statestore.KeyRange) (all []uint64) {
	if group == raft.ConfigGroup {
		return nil
	}
	for _, r := range ranges {
		shards, hasGroupRecords := c.Groups.ShardsIn(group, r.Lo, r.Hi)
		if hasGroupRecords {
			return nil
		}
		for _, shard := range shards {
			all = append(all, uint64(shard))
		}
	}
	return slices.Compact(slices.Sorted(slices.Values(all)))
}

// Checks implements shardctrler.Checker.
func (c *Checker) Checks() *flotillav1.NodeChecks {
	checks := &flotillav1.NodeChecks{Broken: c.Groups.ValueChecks().Known()}
	if began := c.Files.LastPass().Began; !began.IsZero() && time.Since(began) >= 0 {
		checks.FilesAgeMs = proto.Int64(time.Since(began).Milliseconds())
	}
	self := c.Self()
	host := c.Host()
	for _, key := range c.States.Damaged() {
		state := c.States.Replica(key)
		d := &flotillav1.DamagedReplica{Group: uint64(key.Group), NodeId: uint64(self), Different: state.Different()}
		ranges := host.Lost(key.Group)
		d.Lost = len(ranges) > 0
		if !d.Lost {
			ranges = state.Unreadable()
		}
		d.Shards = c.shardsIn(key.Group, ranges)
		isEssential := func(r statestore.KeyRange) bool { return key.Group == raft.ConfigGroup || !shardkv.Dispensable(r) }
		d.OwnRecords = slices.ContainsFunc(state.Unreadable(), isEssential)
		status, _ := host.Status(key.Group)
		d.Halted = status.Damage == raft.Halted
		d.HaltedAt = shardkv.HaltedAt(status.HaltErr)
		checks.Damaged = append(checks.Damaged, d)
	}
	return checks
}

// NoteLoss implements shardctrler.Checker.
func (c *Checker) NoteLoss(loss *flotillav1.Loss) { c.Findings.NoteLoss(loss) }
