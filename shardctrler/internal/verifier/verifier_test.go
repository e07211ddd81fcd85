package verifier

import (
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

const (
	aDay       = 24 * time.Hour
	aWeek      = 7 * aDay
	rangeBytes = 16 << 20
)

// scheduleWorld simulates the background comparison of some groups, which all have the same number of key ranges.
type scheduleWorld struct {
	state  *topology.State
	now    time.Time
	ranges int
	// estimate is the group size that the schedule is given.
	estimate int64
	// missesReplica reports whether one replica goes unchecked in the range with this number.
	missesReplica func(number int) bool
	// compared counts the comparisons of each range, and totalCompared is their sum.
	compared      map[int]int
	totalCompared int
}

func newScheduleWorld(groups, ranges int) *scheduleWorld {
	w := &scheduleWorld{state: new(topology.State), now: time.UnixMilli(1 << 40), ranges: ranges, estimate: int64(ranges) * rangeBytes,
		missesReplica: func(int) bool { return false }, compared: make(map[int]int)}
	for id := range raft.GroupID(groups) {
		w.state.Groups = append(w.state.Groups, topology.Group{ID: id + 1})
		w.state.Comparisons = append(w.state.Comparisons, topology.Comparison{Pass: topology.Pass{Group: id + 1}})
	}
	return w
}

// lead runs a new schedule for the duration d, like one leadership of the config group.
func (w *scheduleWorld) lead(d time.Duration) {
	s, end, savedAt := newSchedule(aWeek), w.now.Add(d), w.now
	for w.now.Before(end) {
		r, wait := s.next(w.state, w.now, w.now.UnixMilli())
		if r != nil {
			w.compare(r)
			s.finish(r, w.estimate, w.now)
		}
		w.now = w.now.Add(min(wait, end.Sub(w.now)))
		if w.now.Sub(savedAt) < saveEveryMax {
			continue
		}
		savedAt = w.now
		passes := s.unsavedPasses(w.state)
		for _, p := range passes {
			record := &w.state.Comparisons[p.Group-1]
			record.Pass = p
			if p.Next == "" {
				record.Verified = p.Began
			}
		}
		s.markSaved(passes)
	}
}

func (w *scheduleWorld) compare(r *scheduledRange) {
	number, _ := strconv.Atoi(r.from)
	w.compared[number]++
	w.totalCompared++
	r.result = &flotillav1.CompareRangeResponse{Bytes: rangeBytes, Verdicts: verdicts{{Kind: flotillav1.ReplicaVerdict_EQUAL}}}
	if w.missesReplica(number) {
		r.result.Verdicts = append(r.result.Verdicts, new(flotillav1.ReplicaVerdict))
	}
	if number+1 < w.ranges {
		r.result.Next = []byte(strconv.Itoa(number + 1))
	}
}

func (w *scheduleWorld) isVerified() bool { return w.state.OldestComparison().Verified != 0 }

func TestAPassOver100GiBSurvivesDailyRestarts(t *testing.T) {
	for _, estimate := range []int64{100 << 30, 10 << 30, 0} {
		w := newScheduleWorld(1, 100<<30/rangeBytes)
		w.estimate = estimate
		w.missesReplica = func(int) bool { return w.now.UTC().Hour() == 3 }
		w.lead(aDay)
		if w.totalCompared > w.ranges/2 {
			t.Errorf("estimate %d: %d ranges on the first day", estimate, w.totalCompared)
		}
		for range 4 {
			w.lead(aDay)
		}
		if !w.isVerified() || len(w.compared) != w.ranges || w.totalCompared > 2*w.ranges {
			t.Errorf("estimate %d: %d comparisons of %d ranges in 5 days, %+v", estimate, w.totalCompared, len(w.compared), w.state.Comparisons)
		}
	}
}

func TestIdleGroupsAreComparedOnceInAPeriod(t *testing.T) {
	w := newScheduleWorld(500 /* groups */, 1 /* ranges */)
	w.lead(time.Minute)
	if w.totalCompared > 60 {
		t.Errorf("%d groups were compared in the first minute, want at most 60", w.totalCompared)
	}
	for range 13 {
		w.lead(aDay)
	}
	if w.totalCompared != 1000 {
		t.Errorf("%d comparisons in two periods, want 1000", w.totalCompared)
	}
}

func TestAMissedReplicaIsNotVerifiedAndHidesNothing(t *testing.T) {
	w := newScheduleWorld(1, 10)
	w.missesReplica = func(number int) bool { return number == 4 }
	w.lead(aWeek)
	if w.isVerified() || w.compared[9] == 0 || w.compared[9] > 2 {
		t.Errorf("got verified = %v and these comparisons of each range: %v; want false, and the last range compared once or twice", w.isVerified(), w.compared)
	}
	w = newScheduleWorld(1, 1)
	returnsAt := w.now.Add(aDay)
	w.missesReplica = func(int) bool { return w.now.Before(returnsAt) }
	w.lead(aDay + 20*time.Minute)
	if w.state.Comparisons[0].Verified < returnsAt.UnixMilli() {
		t.Errorf("20 minutes after the replica is back: %+v", w.state.Comparisons)
	}
}

func TestATimeInTheFutureStopsNoComparison(t *testing.T) {
	w := newScheduleWorld(1, 3)
	w.state.Comparisons[0].Verified = w.now.Add(365 * aDay).UnixMilli()
	w.lead(aWeek / 2)
	if w.totalCompared != 3 {
		t.Errorf("got these comparisons of each range: %v, want 3 in all", w.compared)
	}
}

func TestAReplicaKeepsItsWorstVerdict(t *testing.T) {
	var all verdicts
	// Each string is one range, with the verdicts of nodes 0 to 5: not checked (0), equal (1), unreadable (2) or
	// different (3). A dash means that the node is not a member.
	for _, kinds := range []string{"10312-", "1100-1", "1112-1"} {
		var next verdicts
		for node, kind := range kinds {
			if kind != '-' {
				next = append(next, &flotillav1.ReplicaVerdict{NodeId: uint64(node), Kind: flotillav1.ReplicaVerdict_Kind(kind - '0')})
			}
		}
		all = all.combine(next)
	}
	for node, want := range strings.Fields("EQUAL NOT_CHECKED DIFFERENT UNREADABLE UNREADABLE NOT_CHECKED") {
		if got := all.forNode(uint64(node)); got.Kind.String() != want {
			t.Errorf("node %d is %v, want %s", node, got.Kind, want)
		}
	}
}

func TestWhichDamageIsBeyondRepair(t *testing.T) {
	// Each letter is a replica: intact or silent (-), unreadable (u), halted (h), with lost records (l), or on a
	// removed node (x). The value lists the lost shards. The group has shards 0 to 2, and the damage is in shard 1.
	for replicas, want := range map[string]string{"u": "[1]", "h": "[0 1 2]", "hhh": "[0 1 2]", "luh": "[1]", "uuu": "", "hhu": "", "hh-": "", "lu-": "",
		"hhx": "[0 1 2]", "h-x": ""} {
		m := &shardmap.Map{Groups: []shardmap.Group{{ID: 2}}, Shards: []shardmap.Assignment{{Group: 2}, {Group: 2}, {Group: 2}, {Group: 3}}}
		var damaged []*flotillav1.DamagedReplica
		for node, state := range replicas {
			m.Groups[0].Members = append(m.Groups[0].Members, shardmap.Member{Node: raft.NodeID(node)})
			if state == 'x' {
				continue
			}
			m.Nodes = append(m.Nodes, shardmap.Node{ID: raft.NodeID(node)})
			if state != '-' {
				damaged = append(damaged, &flotillav1.DamagedReplica{Group: 2, NodeId: uint64(node), Halted: state == 'h', Lost: state == 'l', Shards: []uint64{1}})
			}
		}
		got := ""
		for _, loss := range losses(m, damaged, nil) {
			got += fmt.Sprint(loss.Shards)
		}
		if got != want {
			t.Errorf("%s: the shards %q are lost, want %q", replicas, got, want)
		}
	}
}
