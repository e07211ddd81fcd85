package topology

import (
	"reflect"
	"testing"

	"github.com/flotilla-kv/flotilla/raft"
)

// The records that steer the planner are loaded as they were stored.
func TestRecordsForThePlannerAreStored(t *testing.T) {
	s := &State{
		Placements:   []Placement{{Group: 2, Pins: []ReplicaPin{{Node: 3, From: 4, Pending: true}}, Abandoned: 5, Changed: 6}},
		Failures:     []FailureRecord{{Node: 1, Number: 2, Cause: "a crash", Times: []int64{3, 4}, Count: 5, Since: 6}},
		Maintenances: Maintenances{{Node: 1, Until: 2}},
		Speeds: []SpeedRecord{{
			Verdict: SetSpeed{Node: 1, Speed: Slow, Own: 2, Best: 3}, Since: 4, Count: 5,
			chosenFor: []raft.GroupID{6}, SlowDuring: []LearnerID{{Group: 7, Replica: 8}},
		}},
	}
	loaded := new(State)
	for _, key := range []recordKey{s.Placements[0].key(), s.Failures[0].key(), s.Maintenances[0].key(), s.Speeds[0].key()} {
		value, _ := s.record(key)
		if err := loaded.load(key.encode(), value); err != nil {
			t.Fatal(err)
		}
	}
	if !reflect.DeepEqual(loaded, s) {
		t.Errorf("%+v is loaded as %+v", s, loaded)
	}
}
