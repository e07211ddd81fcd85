package node

import (
	"slices"
	"sync"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/concern"
	"github.com/flotilla-kv/flotilla/internal/base/disk"
)

// concerns lists what this node knows to be wrong with itself. Each source returns lines without a final full stop.
func (n *Node) concerns() []*flotillav1.Concern {
	diskConcern := concern.DiskSpaceLow.Warnings
	if n.stores.diskSpace.space.Level() == disk.Out {
		diskConcern = concern.DiskFull.Problems
	}
	return slices.Concat(
		diskConcern(n.diskSpaceWarnings()...),
		concern.ClockWrong.Warnings(n.clockWarnings()...),
		concern.CannotRestart.Problems(n.tlsProblems()...),
		concern.CannotRestart.Problems(n.restart.problems(n.options.CheckRestart)...),
		concern.DamageNotRepaired.Problems(n.damageWarnings()...),
		concern.FileDamaged.Problems(n.fileWarnings()...),
		concern.ReplicasDiffered.Warnings(n.damage.differences.warnings()...),
		concern.NodeOnProbation.Warnings(n.diskErrorWarnings()...),
		concern.MoveHeld.Warnings(n.kv.HeldMoves()...),
		concern.CompactionsBehind.Warnings(compactionWarnings(n.stores.states.Stats, n.stores.states.WriteRate())...),
	)
}

// restartCheckEvery is how long a result of Options.CheckRestart is reused.
const restartCheckEvery = time.Second

// restartCheck caches the result of Options.CheckRestart.
type restartCheck struct {
	// mu guards the fields below. It is not held during a check, so a file system that hangs delays only one report.
	mu      sync.Mutex
	running bool
	checked time.Time
	err     error
}

// problems runs the check if it is due, and returns its latest result.
func (r *restartCheck) problems(check func() error) []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	if check != nil && !r.running && time.Since(r.checked) >= restartCheckEvery {
		r.running = true
		r.mu.Unlock()
		err := check()
		r.mu.Lock()
		r.running = false
		r.checked = time.Now()
		r.err = err
	}
	if r.err == nil {
		return nil
	}
	return []string{"it could not restart: " + r.err.Error()}
}
