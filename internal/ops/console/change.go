package console

import (
	"encoding/json"
	"maps"
	"reflect"
	"strconv"
)

// ShardTable maps each shard to its group. It is encoded as a JSON object, so that a merge patch can change single
// shards.
type ShardTable []uint64

// MarshalJSON implements json.Marshaler.
func (t ShardTable) MarshalJSON() ([]byte, error) {
	b := make([]byte, 0, 2+12*len(t))
	b = append(b, '{')
	for shard, group := range t {
		if shard > 0 {
			b = append(b, ',')
		}
		b = strconv.AppendInt(append(b, '"'), int64(shard), 10)
		b = strconv.AppendUint(append(b, '"', ':'), group, 10)
	}
	return append(b, '}'), nil
}

// changeOf returns the merge patch that turns before into after. The patch includes the time only if something else
// has changed, or if timeDue is true.
func changeOf(before, after *State, timeDue bool) map[string]any {
	patch := make(map[string]any)
	addValue(patch, "cluster", before.Cluster, after.Cluster)
	addValue(patch, "version", before.Version, after.Version)
	addValue(patch, "config", before.Config, after.Config)
	addStruct(patch, "outdated", before.Outdated, after.Outdated)
	addStruct(patch, "health", before.Health, after.Health)
	addStruct(patch, "queue", before.Queue, after.Queue)
	addMap(patch, "nodes", before.Nodes, after.Nodes, isEqual[Node])
	addMap(patch, "groups", before.Groups, after.Groups, Group.equal)
	addMap(patch, "loads", before.Loads, after.Loads, Load.equal)
	addMap(patch, "rates", before.Rates, after.Rates, isEqual[float64])
	addMap(patch, "moves", before.Moves, after.Moves, isEqual[Move])
	addMap(patch, "events", before.Events, after.Events, isEqual[Event])
	addMap(patch, "history", before.History, after.History, isEqual[Sample])
	addShards(patch, before.Shards, after.Shards)
	if len(patch) > 0 || timeDue {
		patch["now"] = after.Now
	}
	return patch
}

func isEqual[V comparable](a, b V) bool { return a == b }

func addValue[V comparable](patch map[string]any, name string, before, after V) {
	if before != after {
		patch[name] = after
	}
}

func addStruct[V any](patch map[string]any, name string, before, after V) {
	if !reflect.DeepEqual(before, after) {
		patch[name] = patchOf(toJSONValue(before), toJSONValue(after))
	}
}

func addMap[K comparable, V any](patch map[string]any, name string, before, after map[K]V, equal func(a, b V) bool) {
	if reflect.ValueOf(before).Pointer() == reflect.ValueOf(after).Pointer() {
		// The maps of a State are immutable, so the same map has the same content.
		return
	}
	changed := make(map[K]any)
	for key, newValue := range after {
		if oldValue, ok := before[key]; !ok {
			changed[key] = newValue
		} else if !equal(oldValue, newValue) {
			changed[key] = patchFrom(oldValue, newValue)
		}
	}
	for key := range before {
		if _, ok := after[key]; !ok {
			changed[key] = nil
		}
	}
	if len(changed) > 0 {
		patch[name] = changed
	}
}

// patchFrom returns the merge patch that turns oldValue into newValue. Thousands of loads and groups may change at
// once, so for these it returns the complete value instead of computing a diff. The exception is a load that has lost
// all its hot keys: its complete value omits them, so the page would keep the old ones.
func patchFrom(oldValue, newValue any) any {
	switch newValue := newValue.(type) {
	case Group:
		return newValue
	case Load:
		if len(newValue.Keys) > 0 || len(oldValue.(Load).Keys) == 0 {
			return newValue
		}
	}
	return patchOf(toJSONValue(oldValue), toJSONValue(newValue))
}

// shownTo removes from a change the key names that an audience must not see. Only the health, loads and events
// contain them.
func shownTo(viewers audience, change map[string]any, before, after *State) map[string]any {
	if viewers == withNames || (change["health"] == nil && change["loads"] == nil && change["events"] == nil) {
		return change
	}
	public := maps.Clone(change)
	delete(public, "health")
	delete(public, "loads")
	delete(public, "events")
	before, after = before.shownTo(viewers), after.shownTo(viewers)
	addStruct(public, "health", before.Health, after.Health)
	addMap(public, "loads", before.Loads, after.Loads, Load.equal)
	addMap(public, "events", before.Events, after.Events, isEqual[Event])
	return public
}

func addShards(patch map[string]any, before, after ShardTable) {
	if len(before) != len(after) {
		// The number of shards never changes, so before must be empty.
		patch["shards"] = after
		return
	}
	if len(after) == 0 || &before[0] == &after[0] {
		return
	}
	changed := make(map[int]uint64)
	for shard, group := range after {
		if before[shard] != group {
			changed[shard] = group
		}
	}
	if len(changed) > 0 {
		patch["shards"] = changed
	}
}

// patchOf returns the merge patch (RFC 7396) that turns before into after. Both arguments are results of the
// function toJSONValue.
func patchOf(before, after any) any {
	oldFields, wasObject := before.(map[string]any)
	newFields, isObject := after.(map[string]any)
	if !wasObject || !isObject {
		return after
	}
	patch := make(map[string]any)
	for key, value := range newFields {
		if old, ok := oldFields[key]; !ok || !reflect.DeepEqual(old, value) {
			patch[key] = patchOf(old, value)
		}
	}
	for key := range oldFields {
		if _, ok := newFields[key]; !ok {
			patch[key] = nil
		}
	}
	return patch
}

// toJSONValue converts a part of a State to its JSON representation as maps and slices.
func toJSONValue(value any) (converted any) {
	text, err := json.Marshal(value)
	if err == nil {
		err = json.Unmarshal(text, &converted)
	}
	if err != nil {
		// Every State can be encoded as JSON.
		panic(err)
	}
	return converted
}
