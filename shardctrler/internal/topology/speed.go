package topology

import (
	"fmt"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// This file records which nodes take too long to reach a majority, so that other nodes lead their groups. A verdict is the
// Speed that the config group has recorded for a node, from feature level 7 on. In package planner, speed_links.go compares
// the nodes, speed_watch.go decides when a finding has lasted long enough, and plan_speed.go acts on it.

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
	// CalmTimeMin is how long a node must be well before a verdict is lifted. The time doubles with each further
	// verdict, at most CalmDoublingsMax times.
	CalmTimeMin      = time.Minute
	CalmDoublingsMax = 6
	// VerdictsForgottenAfter is how long a node must be fast to begin at CalmTimeMin again. All replicas must apply the
	// same value.
	VerdictsForgottenAfter = 6 * time.Hour
)

// SetSpeed records a verdict. Its result is nil.
type SetSpeed struct {
	Node  raft.NodeID
	Speed Speed
	// Own is the node's time to reach a majority, and Best that of the fastest other voter.
	Own, Best time.Duration
}

func (SetSpeed) tag() byte { return tagSetSpeed }

// SpeedRecord is the latest verdict on a node.
type SpeedRecord struct {
	Verdict SetSpeed
	// Since is the time of the verdict, in Unix milliseconds.
	Since int64
	// Count is the number of recent verdicts that were worse than the one before.
	Count uint64
	// chosenFor has the groups that an operator has told the node to lead although it is distant.
	chosenFor []raft.GroupID
	// SlowDuring has the learners that the node's groups had when it was last found slow.
	SlowDuring []LearnerID
}

// LearnerID identifies the copy of a replica, however often that begins again.
type LearnerID struct {
	Group   raft.GroupID
	Replica raft.ReplicaID
}

// learnersBeside returns the learners of the groups in which a node votes.
func learnersBeside(s *State, node raft.NodeID) (learners []LearnerID) {
	for _, g := range s.Groups {
		for _, m := range g.Members {
			if m.Learner && hasVoter(g, node) {
				learners = append(learners, LearnerID{g.ID, m.Replica})
			}
		}
	}
	return learners
}

func (r SpeedRecord) key() recordKey { return recordKey{recordSpeed, uint64(r.Verdict.Node)} }

// SpeedFigures is stored in events, so it must not change.
func SpeedFigures(v SetSpeed) string {
	return fmt.Sprintf("it needed %v to reach a majority, and another voter %v", RoundTime(v.Own), RoundTime(v.Best))
}

// RoundTime rounds a round trip for a text.
func RoundTime(d time.Duration) time.Duration { return d.Round(100 * time.Microsecond) }

// Speed returns the verdict on a node's speed.
func (s *State) Speed(id raft.NodeID) Speed {
	r, _ := Find(s.Speeds, id)
	return r.Verdict.Speed
}

func setSpeed(d *draft, v SetSpeed) {
	switch v.Speed {
	case Fast:
		recordVerdict(d, v, "node-fast", "it is no longer much slower than other voters")
	case Distant:
		recordVerdict(d, v, "node-distant", SpeedFigures(v))
	case Slow:
		recordVerdict(d, v, "node-slow", SpeedFigures(v))
	}
}

// recordVerdict stores a verdict with an event, unless the node has that speed already.
func recordVerdict(d *draft, v SetSpeed, eventKind, reason string) {
	r, _ := Find(d.Speeds, v.Node)
	if n, known := d.Node(v.Node); !d.Has(protocol.Level7) || !known || n.State == shardmap.NodeRemoved || v.Speed == r.Verdict.Speed {
		return
	}
	if v.Speed > r.Verdict.Speed {
		if d.Time-r.Since >= VerdictsForgottenAfter.Milliseconds() {
			r.Count = 0
		}
		r.Count++
	}
	switch v.Speed {
	case Fast:
		r.chosenFor = nil
	case Slow:
		r.SlowDuring = learnersBeside(&d.State, v.Node)
	}
	r.Verdict, r.Since = v, d.Time
	put(d, &d.Speeds, r)
	d.mapChanged()
	d.addEvent(eventKind, SubjectNode(v.Node), reason)
}

// overruleVerdict lets the preferred leader of a group lead, because an operator has chosen it. A slow node may have
// been repaired, so it is judged anew. A distant node is still as far away, so it gets only this group.
func overruleVerdict(d *draft, g Group, reason string) {
	switch SpeedAsLeader(&d.State, g.Preferred) {
	case Slow:
		recordVerdict(d, SetSpeed{Node: g.Preferred}, "node-fast", reason)
	case Distant:
		r, _ := Find(d.Speeds, g.Preferred)
		isOutdated := func(id raft.GroupID) bool {
			earlier, _ := d.Group(id)
			return id == g.ID || earlier.Preferred != g.Preferred
		}
		r.chosenFor = append(slices.DeleteFunc(slices.Clone(r.chosenFor), isOutdated), g.ID)
		put(d, &d.Speeds, r)
	}
}

func (c *codec) verdict(v *SetSpeed) { c.fields(&v.Node, (*uint64)(&v.Speed), &v.Own, &v.Best) }

func (c *codec) speed(r *SpeedRecord) {
	c.verdict(&r.Verdict)
	c.fields(&r.Since, &r.Count)
	codeNumbers(c, &r.chosenFor)
	codeList(c, &r.SlowDuring, func(l *LearnerID) { c.fields(&l.Group, &l.Replica) })
}

// speeds writes or reads what a decision stores about the speed of nodes.
func (c *codec) speeds(s *State, o *Observed) {
	codeList(c, &s.Speeds, c.speed)
	codeNumbers(c, &o.SeemSlow)
}

// IsSlow reports whether the verdict on a node is Slow.
func (s *State) IsSlow(id raft.NodeID) bool { return s.Speed(id) == Slow }

// SpeedAsLeader is like State.Speed, but ignores the distance of the leader-zone, because an operator wants leaders there.
func SpeedAsLeader(s *State, id raft.NodeID) Speed {
	speed := s.Speed(id)
	if speed == Distant && s.Policy.LeaderZone != "" {
		if n, _ := s.Node(id); n.Zone == s.Policy.LeaderZone {
			return Fast
		}
	}
	return speed
}
