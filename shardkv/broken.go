package shardkv

import (
	"context"
	"maps"
	"math"
	"slices"
	"sync"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/flow/pace"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardkv/internal/integrity"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

const (
	// checkWorkBytes limits one call of ValueChecks.Check to a few seconds.
	checkWorkBytes = 128 << 20
	// recheckWait is how long a report waits for a recheck before it uses the previous result.
	recheckWait = 50 * time.Millisecond
	// After a recheck that took longer than recheckWait, the next one waits for recheckPauseFactor times as long.
	recheckPauseFactor = 20
)

// ValueChecks finds the broken values of a server's groups, so that operators can restore them. A large value is stored as
// several records, its pages. It is broken if one of them is missing in all replicas, which a recovery may have caused.
type ValueChecks struct{ server *Server }

// ValueChecks returns the checks of the server's values.
func (s *Server) ValueChecks() ValueChecks { return ValueChecks{s} }

// Check returns the stored names of the broken values that a range of this node's replica shows. If that takes too long,
// it checks only the keys below next. Otherwise next is nil.
func (v ValueChecks) Check(ctx context.Context, id raft.GroupID, keys statestore.KeyRange) (names [][]byte, next []byte, err error) {
	g := v.server.group(id)
	if g == nil {
		return nil, nil, nil
	}
	view, err := g.view()
	if err != nil {
		return nil, nil, err
	}
	defer view.Close()
	checker, err := integrity.NewChecker(view)
	if err != nil {
		return nil, nil, err
	}
	checker.OnRead = v.server.options.Pacer.NewScan(ctx, pace.NotACopy).Read
	next, err = checker.Check(ctx, keys, checkWorkBytes)
	g.broken.suspect(checker.Broken...)
	return checker.Broken, next, err
}

// Known counts the broken values that checks, backups and commands have met on this node since its start, and that
// still exist. It hardly waits for the disk.
func (v ValueChecks) Known() (all []*flotillav1.BrokenValues) {
	deadline := time.Now().Add(recheckWait)
	for _, g := range v.server.sortedGroups() {
		if !g.machine.halted() && g.broken.beginRecheck() {
			v.server.rechecks.runAndWait(time.Until(deadline), func() { g.broken.recheck(g) })
		}
		broken := &flotillav1.BrokenValues{Group: uint64(g.id)}
		for name, version := range g.broken.all() {
			if version != 0 {
				broken.Count++
				broken.Shards = append(broken.Shards, uint64(v.server.shardOf([]byte(name))))
			}
		}
		if broken.Count > 0 {
			broken.Shards = slices.Compact(slices.Sorted(slices.Values(broken.Shards)))
			all = append(all, broken)
		}
	}
	return all
}

// trailingCheck looks for broken values while a backup reads a replica. It keeps pace with the backup, so that the
// backup's rate limit applies to it too.
type trailingCheck struct {
	group   *group
	view    *statestore.View
	checker *integrity.Checker
	// next is the first store key that is not checked yet, or nil after the last one.
	next []byte
}

// newTrailingCheck begins a check. The caller must close its view.
func newTrailingCheck(g *group) (*trailingCheck, error) {
	view, err := g.scanView()
	if err != nil {
		return nil, err
	}
	checker, err := integrity.NewChecker(view)
	if err != nil {
		view.Close()
		return nil, err
	}
	return &trailingCheck{group: g, view: view, checker: checker, next: []byte{}}, nil
}

// advance continues the check after the backup has read some bytes. If isLast is true, it finishes the check.
func (c *trailingCheck) advance(ctx context.Context, sentBytes int, isLast bool) (err error) {
	if c.next == nil {
		return nil
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(c.group.server.ctx, cancel)()
	// Looking for pages counts as work too, so the check needs more than the backup has read.
	workBytes := 2 * int64(sentBytes)
	if isLast {
		workBytes = math.MaxInt64
	}
	c.next, err = c.checker.Check(ctx, statestore.KeyRange{Lo: c.next}, workBytes)
	return err
}

// brokenValues remembers up to limits.BrokenKeysMax keys of a group that were found to lack a page.
type brokenValues struct {
	mu sync.Mutex // mu guards the fields below.
	// versions has the version with which each key was last confirmed to be broken, or 0 if it is only suspected.
	versions     map[string]uint64
	isRechecking bool
	// notBefore is the earliest time for the next recheck.
	notBefore time.Time
}

// suspect has some keys examined by the next recheck.
func (b *brokenValues) suspect(names ...[]byte) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, name := range names {
		if b.versions == nil {
			b.versions = make(map[string]uint64)
		}
		if _, known := b.versions[string(name)]; !known && len(b.versions) < limits.BrokenKeysMax {
			b.versions[string(name)] = 0
		}
	}
}

func (b *brokenValues) all() map[string]uint64 {
	b.mu.Lock()
	defer b.mu.Unlock()
	return maps.Clone(b.versions)
}

// beginRecheck reports whether a recheck is due. If so, the caller must call recheck.
func (b *brokenValues) beginRecheck() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if len(b.versions) == 0 || b.isRechecking || time.Now().Before(b.notBefore) {
		return false
	}
	b.isRechecking = true
	return true
}

// recheck confirms or forgets each key. If a read fails, the key stays as it is.
func (b *brokenValues) recheck(g *group) {
	began, s := time.Now(), g.server
	defer b.endRecheck(began)
	if s.ctx.Err() != nil {
		return
	}
	view, err := g.view()
	if err != nil {
		return
	}
	defer view.Close()
	for name, previous := range b.all() {
		version, err := integrity.Recheck(s.ctx, view, s.shardOf([]byte(name)), []byte(name), previous)
		if err != nil {
			continue
		}
		if previous == 0 && version != 0 {
			s.logger.Error("a value lacks a page: delete it, and restore it from a backup", "group", g.id, "key", keyname.Text([]byte(name)))
		}
		b.setVersion(name, version)
	}
}

func (b *brokenValues) setVersion(name string, version uint64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.versions[name] = version
	if version == 0 {
		delete(b.versions, name)
	}
}

func (b *brokenValues) endRecheck(began time.Time) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.isRechecking = false
	if took := time.Since(began); took > recheckWait {
		b.notBefore = time.Now().Add(recheckPauseFactor * took)
	}
}

// BeforeLoss returns a function for multiraft.ReplicaSpec.BeforeLoss, with which a recovery deletes each large value
// that it would otherwise leave without a part. Before anything is deleted, that function calls announce with lines that
// name the lost keys.
func BeforeLoss(announce func(lines []string)) func(context.Context, *statestore.View, []statestore.KeyRange, raft.Index, *statestore.Batch) ([]statestore.KeyRange, error) {
	return func(ctx context.Context, view *statestore.View, lost []statestore.KeyRange, lastIndex raft.Index, b *statestore.Batch) ([]statestore.KeyRange, error) {
		loss, err := integrity.Assess(ctx, view, lost)
		if err != nil {
			return nil, err
		}
		if err := machine.RecordLoss(view, b, loss.Shards, slices.Concat(lost, loss.Dependents), lastIndex); err != nil {
			return nil, err
		}
		announce(loss.Lines)
		return loss.Dependents, nil
	}
}
