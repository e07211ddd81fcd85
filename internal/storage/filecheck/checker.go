package filecheck

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/flow/pace"
	"github.com/flotilla-kv/flotilla/raft"
)

const (
	// callersMax limits the concurrent calls of Check. One of them reads, and the others wait.
	callersMax = 16
	// problemsMax limits each list of problems. Further ones are only logged.
	problemsMax = 100
	// stepBytes is how much is read between two reports of progress, or two pauses.
	stepBytes = 1 << 20
)

// ErrBusy means that too many calls of Check are waiting.
var ErrBusy = errors.New("too many checks of this node's files are waiting: try again later")

// Pass is the result of reading a set of files.
type Pass struct {
	Began time.Time `json:"began"`
	Ended time.Time `json:"ended"`
	Bytes int64     `json:"bytes"`
	// Damaged lists the replicas that were found damaged, sorted by group.
	Damaged []raft.ReplicaKey `json:"damaged,omitempty"`
	// Problems lists the problems that no repair of a replica will solve.
	Problems []Problem `json:"problems,omitempty"`
}

// Problem describes a file that is damaged, missing or could not be read.
type Problem struct {
	Path     string `json:"path"`
	Cause    string `json:"cause"`
	Repaired bool   `json:"repaired,omitempty"`
	// IsDamage is false if the file may be intact; see IsDamage.
	IsDamage bool `json:"damage,omitempty"`
}

// add records the check of a file. Copies of p are not affected.
func (p *Pass) add(f File, finding Finding) {
	p.Bytes += f.Bytes
	p.Damaged = slices.Concat(p.Damaged, finding.Replicas)
	slices.SortFunc(p.Damaged, func(a, b raft.ReplicaKey) int {
		return cmp.Or(cmp.Compare(a.Group, b.Group), cmp.Compare(a.Replica, b.Replica))
	})
	p.Damaged = slices.Compact(p.Damaged)
	if finding.Cause != nil && len(p.Problems) < problemsMax {
		p.Problems = append(slices.Clip(p.Problems), finding.problem(f))
	}
}

func (finding Finding) problem(f File) Problem {
	return Problem{Path: f.Path, Cause: finding.Cause.Error(), Repaired: finding.Repaired, IsDamage: IsDamage(finding.Cause)}
}

// Options configures a Checker. All fields but Alarm are required.
type Options struct {
	// FS and Path say where the Checker keeps its record.
	FS     vfs.FS
	Path   string
	Logger *slog.Logger
	// List returns the files with data of a group, or all files for group 0.
	List func(context.Context, raft.GroupID) ([]File, error)
	// Alarm is signaled when a file has become suspect. The file is then checked at once,
	// even if the passes are off.
	Alarm <-chan struct{}
	// OnProblem is called when a problem is first found, and when it is repaired. If both happen at once, there is
	// one call. newDamage is true for the first call, unless the file may be intact; see IsDamage.
	OnProblem func(p Problem, newDamage bool)
	// Pacer makes all checks pause for clients. If it is nil, the background work reads at a fixed speed instead.
	Pacer *pace.Pacer
}

// Checker scrubs the files of a node: it reads them to find damage, in the background or on demand. Its methods are safe for
// concurrent use.
type Checker struct {
	options Options
	period  atomic.Int64
	// periodChanged and problemFound wake the background work.
	periodChanged, problemFound chan struct{}
	// callerSlots is a semaphore for all calls of Check, and readSlot is one for the single call that reads.
	callerSlots, readSlot chan struct{}

	// updateMu is held while the record is replaced. The record is read without the lock, so that readers never wait
	// for the disk.
	updateMu sync.Mutex
	record   atomic.Pointer[record]
}

// New returns a Checker whose period is 0.
func New(options Options) *Checker {
	c := &Checker{
		options:       options,
		periodChanged: make(chan struct{}, 1), problemFound: make(chan struct{}, 1),
		callerSlots: make(chan struct{}, callersMax), readSlot: make(chan struct{}, 1),
	}
	c.load()
	return c
}

// LastPass returns the last complete pass over all files, or zero if there was none. The caller must not change it.
func (c *Checker) LastPass() Pass { return c.record.Load().Last }

// Problems returns the problems that are not solved yet. The caller must not change them.
func (c *Checker) Problems() []Problem { return c.record.Load().Open }

// Check reads the files of a group at full speed, or all files for group 0. It reports the bytes done and the total
// to the function progress, which may be nil. After an error, the result has what was found until then.
func (c *Checker) Check(ctx context.Context, group raft.GroupID, progress func(done, total int64)) (Pass, error) {
	select {
	case c.callerSlots <- struct{}{}:
		defer func() { <-c.callerSlots }()
	default:
		return Pass{}, ErrBusy
	}
	select {
	case c.readSlot <- struct{}{}:
		defer func() { <-c.readSlot }()
	case <-ctx.Done():
		return Pass{}, ctx.Err()
	}
	if progress == nil {
		progress = func(_, _ int64) {}
	}
	pass := Pass{Began: time.Now()}
	files, err := c.list(ctx, group)
	if err != nil {
		return pass, err
	}
	total := totalBytes(files)
	progress(0, total)
	for _, f := range files {
		finding, err := c.check(ctx, f, func(bytesRead int64) error {
			progress(pass.Bytes+min(bytesRead, f.Bytes), total)
			return c.options.Pacer.Spend(ctx, pace.NotACopy, stepBytes)
		})
		if err != nil {
			return pass, err
		}
		if group == 0 || finding.Cause != nil { // The check of a group may skip the damaged part of a file.
			c.recordFinding(f, finding)
		}
		pass.add(f, finding)
		progress(pass.Bytes, total)
	}
	pass.Ended = time.Now()
	if group == 0 {
		c.update(func(r *record) { r.complete(pass) })
	}
	return pass, nil
}

// list returns the files of a group in the order of a pass. For group 0 it returns all files, and forgets the problems
// of files that are no longer listed.
func (c *Checker) list(ctx context.Context, group raft.GroupID) ([]File, error) {
	openProblems := c.Problems()
	files, err := c.options.List(ctx, group)
	if err != nil {
		return nil, err
	}
	for _, p := range openProblems {
		if group == 0 && !slices.ContainsFunc(files, func(f File) bool { return f.Path == p.Path }) {
			c.recordFinding(File{Path: p.Path}, Finding{})
		}
	}
	slices.SortStableFunc(files, func(a, b File) int { return cmp.Compare(a.Number-1, b.Number-1) }) // Number 0 wraps around, so it sorts last.
	return files, nil
}

// check checks one file. After each stepBytes it calls the function onStep with the number of bytes read so far.
func (c *Checker) check(ctx context.Context, f File, onStep func(bytesRead int64) error) (Finding, error) {
	var bytesRead, bytesAtLastStep int64
	stopErr := ctx.Err()
	if stopErr != nil {
		return Finding{}, stopErr
	}
	finding, err := f.Check(ctx, func(bytes int) error {
		stopErr = cmp.Or(stopErr, ctx.Err())
		bytesRead += int64(bytes)
		if stopErr == nil && bytesRead-bytesAtLastStep >= stepBytes {
			bytesAtLastStep = bytesRead
			stopErr = onStep(bytesRead)
		}
		return stopErr
	})
	return finding, cmp.Or(stopErr, err)
}

func totalBytes(files []File) (total int64) {
	for _, f := range files {
		total += f.Bytes
	}
	return total
}
