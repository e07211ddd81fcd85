package topology

import (
	"fmt"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// This file records the verdicts on the speed of nodes, from feature level 7 on. speed_links.go compares the nodes,
// speed_watch.go decides when a finding has lasted long enough, and plan_speed.go has what the planner does about it.

// Speed says how soon a node reaches a majority, compared with the other voters of its groups. A higher value is worse.
type Speed uint64

const (
	// Fast is the speed of a node that is neither distant nor slow.
	Fast Speed = iota
	// Distant means much slower than other voters, but only because of where the node's zone is.
	Distant
	// Slow means much slower than other voters, and also than the node's zone or its own past.
	Slow
)

const (
	// calmTimeMin is how long a node must be well before a verdict is lifted. The time doubles with each further
	// verdict, at most calmDoublingsMax times.
	calmTimeMin      = time.Minute
	calmDoublingsMax = 6
	// verdictsForgottenAfter is how long a node must be fast to begin at calmTimeMin again. All replicas must apply the
	// same value.
	verdictsForgottenAfter = 6 * time.Hour
)

// SetSpeed records a verdict. Its result is nil.
type SetSpeed struct {
	Node  raft.NodeID
	Speed Speed
	// Own is the node's time to reach a majority, and Best that of the fastest other voter.
	Own, Best time.Duration
}

func (SetSpeed) tag() byte { return tagSetSpeed }

// speedRecord is the latest verdict on a node.
type speedRecord struct {
	verdict SetSpeed
	// since is the time of the verdict, in Unix milliseconds.
	since int64
	// count is the number of recent verdicts that were worse than the one before.
	count uint64
	// chosenFor has the groups that an operator has told the node to lead although it is distant.
	chosenFor []raft.GroupID
	// slowDuring has the learners that the node's groups had when it was last found slow.
	slowDuring []learnerID
}

// learnerID identifies the copy of a replica, however often that begins again.
type learnerID struct {
	group   raft.GroupID
	replica raft.ReplicaID
}

// learnersBeside returns the learners of the groups in which a node votes.
func learnersBeside(s *State, node raft.NodeID) (learners []learnerID) {
	for _, g := range s.Groups {
		for _, m := range g.Members {
			if m.Learner && hasVoter(g, node) {
				learners = append(learners, learnerID{g.ID, m.Replica})
			}
		}
	}
	return learners
}

func (r speedRecord) key() recordKey { return recordKey{recordSpeed, uint64(r.verdict.Node)} }

func (r speedRecord) calmTime() time.Duration {
	return calmTimeMin << min(max(r.count, 1)-1, calmDoublingsMax)
}

// figures is stored in events, so it must not change.
func (v SetSpeed) figures() string {
	return fmt.Sprintf("it needed %v to reach a majority, and another voter %v", roundTime(v.Own), roundTime(v.Best))
}

func roundTime(d time.Duration) time.Duration { return d.Round(100 * time.Microsecond) }

func (s *State) speedOf(id raft.NodeID) Speed {
	r, _ := find(s.speeds, id)
	return r.verdict.Speed
}

func setSpeed(d *draft, v SetSpeed) {
	switch v.Speed {
	case Fast:
		recordVerdict(d, v, "node-fast", "it is no longer much slower than other voters")
	case Distant:
		recordVerdict(d, v, "node-distant", v.figures())
	case Slow:
		recordVerdict(d, v, "node-slow", v.figures())
	}
}

// recordVerdict stores a verdict with an event, unless the node has that speed already.
func recordVerdict(d *draft, v SetSpeed, eventKind, reason string) {
	r, _ := find(d.speeds, v.Node)
	if n, known := d.node(v.Node); !d.Has(protocol.Level7) || !known || n.State == shardmap.NodeRemoved || v.Speed == r.verdict.Speed {
		return
	}
	if v.Speed > r.verdict.Speed {
		if d.Time-r.since >= verdictsForgottenAfter.Milliseconds() {
			r.count = 0
		}
		r.count++
	}
	switch v.Speed {
	case Fast:
		r.chosenFor = nil
	case Slow:
		r.slowDuring = learnersBeside(&d.State, v.Node)
	}
	r.verdict, r.since = v, d.Time
	put(d, &d.speeds, r)
	d.mapChanged()
	d.addEvent(eventKind, subjectNode(v.Node), reason)
}

// overruleVerdict lets the preferred leader of a group lead, because an operator has chosen it. A slow node may have
// been repaired, so it is judged anew. A distant node is still as far away, so it gets only this group.
func overruleVerdict(d *draft, g Group, reason string) {
	switch speedAsLeader(&d.State, g.Preferred) {
	case Slow:
		recordVerdict(d, SetSpeed{Node: g.Preferred}, "node-fast", reason)
	case Distant:
		r, _ := find(d.speeds, g.Preferred)
		isOutdated := func(id raft.GroupID) bool {
			earlier, _ := d.Group(id)
			return id == g.ID || earlier.Preferred != g.Preferred
		}
		r.chosenFor = append(slices.DeleteFunc(slices.Clone(r.chosenFor), isOutdated), g.ID)
		put(d, &d.speeds, r)
	}
}

func (c *codec) verdict(v *SetSpeed) { c.fields(&v.Node, (*uint64)(&v.Speed), &v.Own, &v.Best) }

func (c *codec) speed(r *speedRecord) {
	c.verdict(&r.verdict)
	c.fields(&r.since, &r.count)
	codeNumbers(c, &r.chosenFor)
	codeList(c, &r.slowDuring, func(l *learnerID) { c.fields(&l.group, &l.replica) })
}

// speeds writes or reads what a scene has about the speed of nodes.
func (c *codec) speeds(s *State, o *Observed) {
	codeList(c, &s.speeds, c.speed)
	codeNumbers(c, &o.seemSlow)
}
