package sim

import (
	"flag"
	"fmt"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/size"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/shardctrler/ctrltest"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// pollEvery is the interval at which the test checks the progress of the move.
// Every step takes longer than this.
const pollEvery = 300 * time.Microsecond

// allSteps makes TestEachStepOfAMove run all combinations.
var allSteps = flag.Bool("all-steps", false, "run all combinations of TestEachStepOfAMove")

// moveStep is how far a move has come.
type moveStep int

const (
	stepNone moveStep = iota
	// stepOrdered means that the config group has recorded the request for the move.
	stepOrdered
	// stepImporting means that the target has committed BeginImport.
	stepImporting
	// stepExporting means that the source has committed BeginExport.
	stepExporting
	// stepHandedOff means that the source has committed HandOff.
	stepHandedOff
	// stepServed means that the target has committed Activate.
	stepServed
	// stepDeleted means that the source has deleted its copy.
	stepDeleted
	// stepDone means that the config group has recorded the end of the move.
	stepDone
	// moveSteps is the number of steps.
	moveSteps
)

func (s moveStep) String() string {
	return [...]string{"none", "ordered", "importing", "exporting", "handed-off", "served", "deleted", "done"}[s]
}

// moveScenario moves a shard in a cluster with few other faults, and injects one
// fault when the move reaches a given step.
type moveScenario struct {
	*testing.T
	w    *world
	step moveStep
	// victim names the group whose leader fails: "source", "target" or "config".
	victim string
	// fault is "kill", "pause" or "cut".
	fault string
	// twice is true if the fault is injected a second time.
	twice bool

	sourceGroup, targetGroup raft.GroupID
	// orderedAt is the time at which the move was requested, or 0 before that.
	orderedAt      time.Duration
	lastPoll       time.Duration
	isInjecting    bool
	faultsInjected int
	reachedStep    moveStep
}

// TestEachStepOfAMove kills, pauses or disconnects a leader right after each step
// of a move, once or twice. The victim leads the source, the target (which drives
// the move) or the config group. The move must still complete, no write may be
// lost or applied twice, and exactly one group must serve the shard.
func TestEachStepOfAMove(t *testing.T) {
	seed := uint64(0)
	for step := stepOrdered; step < moveSteps; step++ {
		for _, victim := range []string{"source", "target", "config"} {
			for _, fault := range []string{"kill", "pause", "cut"} {
				for _, twice := range []bool{false, true} {
					seed++
					// The short test runs one combination in 18, and the long test one in 2.
					if !*allSteps && seed%size.Choose[uint64](t, 18, 2) != 0 {
						continue
					}
					name := fmt.Sprintf("%v/%s/%s", step, victim, fault)
					if twice {
						name += "/twice"
					}
					t.Run(name, func(t *testing.T) {
						s := &moveScenario{T: t, step: step, victim: victim, fault: fault, twice: twice}
						s.run(seed)
					})
				}
			}
		}
	}
}

// newWorld returns a cluster with two groups. Its only faults are those aimed at steps of transactions.
func (s *moveScenario) newWorld(o Options) *world {
	w := newWorld(o)
	p := &w.profile
	p.nodes = 5
	p.replicas = 3
	p.groups = 2
	p.shards = 4
	p.clients = 3
	p.openCallsMax = 3
	p.keys = 2
	p.beQuiet()
	p.quiet = false
	w.txns.readPercent = 0
	w.rollout.installEvery = 0
	w.clocks.jumpAhead = 0
	p.opEvery = 5 * time.Millisecond
	p.duration = 4 * time.Second
	return w
}

func (s *moveScenario) run(seed uint64) {
	w := s.newWorld(Options{Seed: seed})
	s.w = w
	w.afterEvent = s.poll
	r := w.run()
	defer func() {
		if s.Failed() {
			s.Logf("replay: go test -tags long ./tests/sim -all-steps -run '^%s$'", s.Name())
		}
	}()
	switch {
	case r.Violation != nil:
		s.Fatalf("seed %d: %v", seed, r.Violation)
	case s.faultsInjected == 0:
		s.Fatalf("the move reached step %v, want %v", s.reachedStep, s.step)
	case s.twice && s.faultsInjected != 2:
		s.Fatal("the second fault was not injected")
	case s.reachedStep != stepDone:
		s.Fatalf("the move got stuck at step %v", s.reachedStep)
	}
}

// poll is called after each event.
func (s *moveScenario) poll() {
	w := s.w
	if w.phase == phaseFaulty && s.orderedAt == 0 {
		s.requestMove()
	}
	if s.orderedAt == 0 || s.reachedStep == stepDone || w.now-s.lastPoll < pollEvery {
		return
	}
	s.lastPoll = w.now
	s.reachedStep = max(s.reachedStep, s.currentStep())
	if !s.isInjecting && s.reachedStep >= s.step {
		s.isInjecting = true
		s.inject()
	}
}

// requestMove requests that the shard of key c0, which clients write to, move to the
// other group.
func (s *moveScenario) requestMove() {
	n := s.w.leader(raft.ConfigGroup)
	if n == nil {
		return
	}
	state := n.control.machine.State()
	shard := shardmap.Shard([]byte("c0"), s.w.profile.shards)
	s.sourceGroup = state.Shards[shard].Group
	// The data groups are 2 and 3. The target is the one that is not the source.
	s.targetGroup = 2 + (s.sourceGroup-2+1)%2
	s.orderedAt = s.w.now
	var propose func()
	propose = func() {
		if n := s.w.leader(raft.ConfigGroup); n != nil {
			n.host.ProposeUrgent(raft.ConfigGroup, ctrltest.EncodeCommand(ctrltest.OrderMove{Shard: shard, To: s.targetGroup}), func(multiraft.Result) {})
			n.runUntilIdle()
		}
		s.w.after(300*time.Millisecond, func() {
			if s.reachedStep == stepNone {
				propose()
			}
		})
	}
	s.w.after(0, propose)
}

// currentStep returns how far the move has come, according to the leaders.
func (s *moveScenario) currentStep() moveStep {
	step := stepNone
	if n := s.w.leader(raft.ConfigGroup); n != nil {
		for _, m := range n.control.machine.State().Moves {
			step = stepOrdered
			if m.State == ctrltest.MoveDone {
				return stepDone
			}
		}
	}
	if n := s.w.leader(s.targetGroup); n != nil {
		for _, m := range n.kv.MoveReports(s.targetGroup) {
			step = max(step, stepImporting)
			if m.GetPhase() == "verifying" {
				step = stepServed
			}
		}
	}
	n := s.w.leader(s.sourceGroup)
	if n == nil {
		return step
	}
	if step < stepImporting && s.reachedStep < stepImporting {
		return step
	}
	for _, shardStatus := range n.kv.ShardStatuses(s.sourceGroup) {
		if shardStatus.GetShard() != uint64(shardmap.Shard([]byte("c0"), s.w.profile.shards)) {
			continue
		}
		switch shardStatus.GetState() {
		case "exporting":
			step = max(step, stepExporting)
		case "handed-off":
			step = max(step, stepHandedOff)
		case "absent":
			step = max(step, stepDeleted)
		}
	}
	return step
}

// inject injects the fault. If s.twice is set, it injects a second one after the
// first has ended.
func (s *moveScenario) inject() {
	group := map[string]raft.GroupID{"source": s.sourceGroup, "target": s.targetGroup, "config": raft.ConfigGroup}[s.victim]
	n := s.w.leader(group)
	if n == nil {
		// One of the faults that are aimed at transactions may have hit the leader.
		s.w.after(pollEvery, s.inject)
		return
	}
	s.faultsInjected++
	w := s.w
	faultTime := 600 * time.Millisecond
	w.note("script", n.num, uint64(s.reachedStep), 0, func() string { return s.fault })
	w.after(0, func() {
		switch s.fault {
		case "kill":
			n.crash()
			w.after(faultTime, n.restartIfDown)
		case "pause":
			n.pause(faultTime)
		default:
			w.network.split([]endpoint{endpoint(n.num)}, w.shuffledNodes(), true /* bothWays */)
			w.after(faultTime, w.network.heal)
		}
	})
	if s.twice && s.faultsInjected == 1 {
		w.after(faultTime+50*time.Millisecond, s.inject)
	}
}
