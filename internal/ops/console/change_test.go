package console

import (
	"encoding/json"
	"reflect"
	"testing"

	"pgregory.net/rapid"
)

// merge applies a merge patch as a page does.
func merge(target, patch any) any {
	changes, isObject := patch.(map[string]any)
	if !isObject {
		return patch
	}
	object, wasObject := target.(map[string]any)
	if !wasObject {
		object = make(map[string]any)
	}
	for key, value := range changes {
		if value == nil {
			delete(object, key)
		} else {
			object[key] = merge(object[key], value)
		}
	}
	return object
}

func decoded(t interface{ Fatal(...any) }, text []byte) (value any) {
	if err := json.Unmarshal(text, &value); err != nil {
		t.Fatal(err, string(text))
	}
	return value
}

// drawState draws a state from a small set of values, so that two states overlap a lot.
func drawState(t *rapid.T, label string) *State {
	number := rapid.Uint64Range(0, 2)
	ids := rapid.Uint64Range(1, 3)
	text := rapid.SampledFrom([]string{"", "a", "<b>"})
	s := &State{Cluster: text.Draw(t, label), Config: number.Draw(t, label), Now: int64(number.Draw(t, label)), Shards: make(ShardTable, 4)}
	s.Health = Health{Level: text.Draw(t, label), Problems: rapid.SliceOfN(rapid.Custom(func(t *rapid.T) Problem {
		return Problem{Text: text.Draw(t, label), Node: number.Draw(t, label)}
	}), 0, 2).Draw(t, label)}
	s.Nodes = rapid.MapOfN(ids, rapid.Custom(func(t *rapid.T) Node {
		return Node{Name: text.Draw(t, label), Zone: text.Draw(t, label), Disk: Disk{Free: int64(number.Draw(t, label))}}
	}), 0, 3).Draw(t, label)
	s.Groups = rapid.MapOfN(ids, rapid.Custom(func(t *rapid.T) Group {
		return Group{Leader: number.Draw(t, label), Replicas: make([]Replica, number.Draw(t, label))}
	}), 0, 3).Draw(t, label)
	s.Loads = rapid.MapOfN(ids, rapid.Custom(func(t *rapid.T) Load {
		keys := rapid.SliceOfN(rapid.Custom(func(t *rapid.T) HotKey { return HotKey{Name: text.Draw(t, label)} }), 0, 2)
		return Load{Reads: number.Draw(t, label), TimedUs: number.Draw(t, label), Keys: keys.Draw(t, label)}
	}), 0, 3).Draw(t, label)
	s.Outdated.Events = int64(number.Draw(t, label))
	s.Rates = rapid.MapOfN(ids, rapid.SampledFrom([]float64{0.1, 2}), 0, 3).Draw(t, label)
	s.Moves = rapid.MapOfN(ids, rapid.Custom(func(t *rapid.T) Move { return Move{Waiting: text.Draw(t, label)} }), 0, 3).Draw(t, label)
	for shard := range s.Shards {
		s.Shards[shard] = number.Draw(t, label)
	}
	return s
}

// TestChangesLeadToTheState checks that applying a change to the old state gives the new state.
func TestChangesLeadToTheState(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		before, after := drawState(t, "before"), drawState(t, "after")
		if rapid.Bool().Draw(t, "same groups") {
			after.Groups = before.Groups
			after.Shards = before.Shards
		}
		change := changeOf(before, after, true /* timeDue */)
		for viewers := range audienceCount {
			page := merge(decoded(t, encode(before.shownTo(viewers))), decoded(t, encode(shownTo(viewers, change, before, after))))
			if want := merge(nil, decoded(t, encode(after.shownTo(viewers)))); !reflect.DeepEqual(merge(nil, page), want) {
				t.Fatalf("the page has\n%v, want\n%v", page, want)
			}
		}
		if emptyChange := changeOf(after, after, false /* timeDue */); len(emptyChange) > 0 {
			t.Fatalf("nothing has changed, but the change is %v", emptyChange)
		}
	})
}
