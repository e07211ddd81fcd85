package rsm

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// soloMachine is a state machine that runs without a group.
type soloMachine struct {
	machine
	replica *statestore.Replica
	index   raft.Index
}

func newSoloMachine(apply ApplyFunc) *soloMachine {
	store := statestore.OpenModel(statestore.NewModel(), nil)
	return &soloMachine{machine: machine{apply: apply}, replica: store.Replica(raft.ReplicaKey{Group: 1, Replica: 1})}
}

// applyTicket applies a command in an entry of its own.
func (m *soloMachine) applyTicket(t ticket, command string) (string, error) {
	b := m.replica.NewBatch()
	defer b.Close()
	m.index++
	results := make([]any, 1)
	entry := multiraft.Applied{Stamp: 1500, Commands: [][]byte{encodeCommand(t, []byte(command))}, Waited: true}
	err := m.Apply(b, entry, results)
	b.SetApplied(m.index, 1 /* term */, raft.Membership{})
	if err := errors.Join(err, b.Commit()); err != nil {
		return "", err
	}
	result, err := decodeOutcome(results[0].([]byte))
	return string(result), err
}

func (m *soloMachine) applyNext(command string) (string, error) {
	return m.applyTicket(ticket{node: 1, number: uint64(m.index)}, command)
}

func TestASlotAppliesEachSerialOnce(t *testing.T) {
	m := newSoloMachine(counters)
	// The fields of a ticket are node, slot, boot and number. The last two form the serial.
	for _, step := range []struct {
		name          string
		ticket        ticket
		command, want string
		err           error
	}{
		{"a first command", ticket{1, 0, 5, 7}, "add k", "1", nil},
		{"another slot", ticket{1, 1, 5, 6}, "add k", "2", nil},
		{"another node", ticket{2, 0, 5, 7}, "add k", "3", nil},
		{"the first again", ticket{1, 0, 5, 7}, "add k", "1", nil},
		{"a rejection", ticket{1, 0, 5, 256}, "refuse k", "", errRefused},
		{"the rejected command again", ticket{1, 0, 5, 256}, "add k", "", errRefused},
		{"the first, late", ticket{1, 0, 5, 7}, "add k", "", ErrUnknownOutcome},
		{"the next process", ticket{1, 0, 6, 1}, "add k", "4", nil},
		{"the earlier process, late", ticket{1, 0, 5, 300}, "add k", "", ErrUnknownOutcome},
		{"the next command", ticket{1, 0, 6, 2}, "add k", "5", nil},
	} {
		if got, err := m.applyTicket(step.ticket, step.command); got != step.want || !errors.Is(err, step.err) {
			t.Fatalf("%s: got %q, %v, want %q, %v", step.name, got, err, step.want, step.err)
		}
	}
}

// TestASnapshotReplacesTheSerials installs a snapshot that has a later serial for a slot than the machine has seen. The
// machine must use the snapshot's serial.
func TestASnapshotReplacesTheSerials(t *testing.T) {
	lagging, leader := newSoloMachine(counters), newSoloMachine(counters)
	first, second := ticket{node: 1, boot: 5, number: 1}, ticket{node: 1, boot: 5, number: 2}
	lagging.applyTicket(first, "add k")
	leader.applyTicket(first, "add k")
	leader.applyTicket(second, "add k")
	lagging.replica, lagging.index = leader.replica, leader.index
	if err := lagging.Restored(lagging.replica); err != nil {
		t.Fatal(err)
	}
	if got, err := lagging.applyTicket(second, "add k"); got != "2" {
		t.Errorf("the second command again: got %q, %v, want 2", got, err)
	}
}

// TestManyChanges runs a command with so many changes that they are indexed by a map, and their list is not reused.
func TestManyChanges(t *testing.T) {
	const keyCount = 2 * changesKeptMax
	value := func(key, round int) string { return strings.Repeat(fmt.Sprint(round), key) }
	m := newSoloMachine(func(s *State, command []byte) ([]byte, error) {
		for round := range len(command) {
			for key := range keyCount {
				s.Set(fmt.Sprint(key), []byte(value(key, round)))
			}
		}
		for key := range keyCount {
			if got, ok := s.Get(fmt.Sprint(key)); !ok || string(got) != value(key, 1) {
				return nil, fmt.Errorf("key %d has %q, %t", key, got, ok)
			}
		}
		return fmt.Append(nil, len(maps.Collect(s.Prefix("")))), nil
	})
	// The length of a command is its number of rounds of writes. So the second command only reads what the first one
	// stored.
	for _, command := range []string{"..", ""} {
		if got, err := m.applyNext(command); got != fmt.Sprint(keyCount) {
			t.Errorf("got %q, %v, want %d keys", got, err, keyCount)
		}
	}
}

func TestLimitsRejectACommand(t *testing.T) {
	m := newSoloMachine(func(s *State, command []byte) ([]byte, error) {
		if string(command) == "count" {
			return fmt.Append(nil, len(maps.Collect(s.Prefix(""))), " ", s.Time().Format(time.StampMilli)), nil
		}
		s.Set("k", nil)
		switch string(command) {
		case "key":
			s.Set(strings.Repeat("k", keyBytesMax+1), nil)
		case "changes":
			for value := make([]byte, 1<<20); s.bytes <= changesBytesMax; {
				s.Set("v", value)
			}
		case "result":
			return make([]byte, resultBytesMax+1), nil
		}
		return nil, nil
	})
	for _, limit := range []string{"key", "changes", "result"} {
		_, err := m.applyNext(limit)
		wantError(t, err, limit, ErrTooLarge)
	}
	if got, err := m.applyNext("count"); got != "0 Jan  1 00:00:01.500" {
		t.Errorf("got %q, %v, want no keys and the entry's time", got, err)
	}
}

func TestStateIsLikeAMap(t *testing.T) {
	keyGen := rapid.Map(rapid.SliceOfN(rapid.SampledFrom([]byte{0, 'a', 0xff}), 0, 2), func(b []byte) string {
		return string(b)
	})
	rapid.Check(t, func(t *rapid.T) {
		committed := map[string]string{}
		m := newSoloMachine(func(s *State, _ []byte) ([]byte, error) {
			model := maps.Clone(committed)
			for range rapid.IntRange(0, 12).Draw(t, "steps") {
				key, value := keyGen.Draw(t, "key"), keyGen.Draw(t, "value")
				switch rapid.IntRange(0, 5).Draw(t, "step") {
				case 0:
					s.Delete(key)
					delete(model, key)
				case 1:
					inRange := func(k string) bool { return k >= key && (value == "" || k < value) }
					wantKeys(t, s.Range(key, value), model, inRange)
				case 2:
					hasPrefix := func(k string) bool { return strings.HasPrefix(k, key) }
					wantKeys(t, func(yield func(string, []byte) bool) {
						for k, v := range s.Prefix(key) {
							s.Set(k+"a", v) // The running loop must not see this key.
							defer func() { model[k+"a"] = string(v) }()
							yield(k, v)
						}
					}, maps.Clone(model), hasPrefix)
				default:
					s.Set(key, []byte(value))
					model[key] = value
				}
				got, ok := s.Get(key)
				if want, exists := model[key]; string(got) != want || ok != exists {
					t.Fatalf("key %q has %q, %t, want %q, %t", key, got, ok, want, exists)
				}
			}
			if rapid.IntRange(0, 3).Draw(t, "reject") == 0 {
				return nil, errRefused
			}
			committed = model
			return nil, nil
		})
		for range 10 {
			if _, err := m.applyNext(""); err != nil && !errors.Is(err, errRefused) {
				t.Fatal(err)
			}
		}
	})
}

// wantKeys checks that an iterator yields exactly the matching keys of the model, in order.
func wantKeys(t *rapid.T, keys func(func(string, []byte) bool), model map[string]string, matches func(string) bool) {
	var got, want []string
	for key, value := range keys {
		got = append(got, key, string(value))
	}
	for _, key := range slices.Sorted(maps.Keys(model)) {
		if matches(key) {
			want = append(want, key, model[key])
		}
	}
	if !slices.Equal(got, want) {
		t.Fatalf("got %q, want %q", got, want)
	}
}

func TestBadRequestsChangeNothing(t *testing.T) {
	inWorld(t, 1 /* groups */, func(t *testing.T, w *world) {
		w.start(1, 2, 3)
		leader, follower, _ := w.roles()
		w.wantAdd(follower, 1)
		newerCommand := encodeCommand(ticket{node: 1}, []byte("add k"))
		newerCommand[0]++
		for op := range opLead + 2 {
			for _, body := range [][]byte{nil, {1}, []byte("8 bytes."), newerCommand} {
				a := w.groupAt(follower).callWithin(t.Context(), callMax, leader, w.groupAt(follower).request(op, body))
				if op != opMembership && a.status != statusRefused && a.status != statusRetry {
					t.Errorf("operation %d with %q got the answer %d %q, want a refusal or a request to retry", op, body, a.status, a.body)
				}
			}
		}
		w.wantAdd(follower, 2)
	})
}

func FuzzRecords(f *testing.F) {
	f.Add(request{id: 1, op: opPropose, group: 2, foundersHash: 3, body: []byte("body")}.appendTo(nil))
	f.Add(answer{id: 1, body: encodeRejection(errRefused)}.appendTo(nil))
	f.Add(answer{id: 1, body: []byte{outcomeRejected, 9, 'x'}}.appendTo([]byte{}))
	f.Fuzz(func(t *testing.T, message []byte) {
		var reencoded []byte
		err := eachRequest(message, func(r request) { reencoded = r.appendTo(reencoded) })
		if err == nil && !slices.Equal(reencoded, message) {
			t.Errorf("the requests of %x are encoded as %x", message, reencoded)
		}
		_ = eachAnswer(message, func(a answer) { _, _ = decodeOutcome(a.body) })
	})
}
