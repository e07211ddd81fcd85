package shardkv

import (
	"fmt"
	"io"
	"log/slog"
	"slices"
	"syscall"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// TestWhatHappensInTheMiddleOfALookup reads a single key, and changes the state between the
// look into the store and the answer.
func TestWhatHappensInTheMiddleOfALookup(t *testing.T) {
	const key, later = "k", epoch + 10_000
	x := machine.MoveEntry{Shard: 0, ID: 1, Generation: 1, Peer: otherGroup}
	// handOff hands the shard off and deletes its copy in one batch. Readers learn of it only
	// if published.
	handOff := func(published bool) func(*testing.T, *hosted) {
		return func(t *testing.T, r *hosted) {
			if _, err := r.store(epoch, entryOf(x, machine.MoveBeginExport), entryOf(x, machine.MoveHandOff), entryOf(x, machine.MoveDeleteCopy)); err != nil {
				t.Fatal(err)
			}
			if published {
				r.machine.Committed(r.index)
			}
		}
	}
	for name, c := range map[string]struct {
		expires int64 // the key's expiry
		happens func(*testing.T, *hosted)
		code    flotillav1.Code
		value   string
	}{
		"nothing":                              {value: "v"},
		"a write":                              {happens: func(t *testing.T, r *hosted) { r.apply(epoch, plain(0, put(key, "w"))) }, value: "v"},
		"hand-off and clear":                   {happens: handOff(true), code: flotillav1.Code_MOVED},
		"hand-off and clear, readers not told": {happens: handOff(false), code: flotillav1.Code_MOVED},
		"the shard goes, and comes back anew": {
			happens: func(t *testing.T, r *hosted) {
				handOff(true)(t, r)
				r.apply(epoch, &machine.MoveEntry{Kind: machine.MoveSettle, Shard: 0, ID: 2, Generation: 5, Peer: rigGroup, Done: true}, plain(0, put(key, "anew")))
			},
			value: "anew",
		},
		"a snapshot without the shard is installed, readers not told": {
			happens: func(t *testing.T, r *hosted) {
				from := newPebbleReplica(t)
				from.born(1)
				from.index += 10
				handOff(true)(t, from)
				install(t, from.replica, r.replica)
			},
			code: flotillav1.Code_MOVED,
		},
		"the replica is removed": {
			happens: func(t *testing.T, r *hosted) {
				if err := r.replica.Destroy(); err != nil {
					t.Fatal(err)
				}
			},
			code: flotillav1.Code_UNAVAILABLE,
		},
		"the key expires": {expires: epoch + 5_000, happens: func(t *testing.T, r *hosted) { r.apply(later, machine.TimeOnly{}) }},
		"the key is written for ever, and its former expiry passes": {
			expires: epoch + 5_000,
			happens: func(t *testing.T, r *hosted) {
				r.apply(epoch, plain(0, put(key, "kept")))
				r.apply(later, machine.TimeOnly{})
			},
			value: "kept",
		},
	} {
		t.Run(name, func(t *testing.T) {
			r := newPebbleReplica(t)
			r.born(1)
			o := put(key, "v")
			o.ExpireAt = c.expires
			r.apply(epoch, plain(0, o))
			s := &Server{wheel: newWheel(nil), logger: slog.New(slog.DiscardHandler)}
			var got *flotillav1.Response
			one := &read{
				call:    &call{server: s, done: func(r *flotillav1.Response) { got = r }},
				group:   &group{id: rigGroup, server: s, machine: r.machine, replica: r.replica},
				request: machine.Query{Ops: []machine.Op{get(key)}},
			}
			looked, others := lookUp([]*read{one})
			if len(looked) != 1 || len(others) != 0 {
				t.Fatalf("looked up %d, left %d", len(looked), len(others))
			}
			if c.happens != nil {
				c.happens(t, r)
			}
			answerViewed(answerLooked(looked))
			if got == nil || got.Code != c.code {
				t.Fatalf("answered %v, want %v", got, c.code)
			}
			if c.code == flotillav1.Code_OK && string(got.Results[0].Value) != c.value {
				t.Errorf("found %q, want %q", got.Results[0].Value, c.value)
			}
		})
	}
}

// BenchmarkRead reads single keys out of 150,000, which lie in several levels of Pebble. One
// operation is one read. batch is how many reads are answered together.
//
//	go test -bench Read ./shardkv
func BenchmarkRead(b *testing.B) {
	r := newPebbleReplica(b)
	r.born(1)
	const keys = 150_000
	value := string(make([]byte, 256))
	for round := range 4 {
		var puts []machine.Command
		for i := 0; i < keys; i += 1 + 3*round {
			if puts = append(puts, plain(0, put(fmt.Sprint("key", i), value))); len(puts) == 1000 {
				r.apply(epoch, puts...)
				puts = nil
			}
		}
		r.apply(epoch, puts...)
		if err := r.stored.Flush(); err != nil {
			b.Fatal(err)
		}
	}
	s := &Server{wheel: newWheel(nil)}
	g := &group{id: rigGroup, server: s, machine: r.machine, replica: r.replica}
	for _, size := range []int{1, 4, 8, 16} {
		for how, answer := range map[string]func([]*read){"view": answerViewed, "key": func(batch []*read) {
			for part := range slices.Chunk(batch, lookupsMax) {
				answerReads(part)
			}
		}} {
			b.Run(fmt.Sprintf("%s/batch=%d", how, size), func(b *testing.B) {
				b.ReportAllocs()
				from := processorTime(b)
				for i := 0; i < b.N; i += size {
					batch := make([]*read, size)
					for j := range batch {
						c := &call{server: s, done: func(r *flotillav1.Response) {
							if len(r.Results[0].Value) != len(value) {
								b.Error(r)
							}
						}}
						batch[j] = &read{call: c, group: g, request: machine.Query{Ops: []machine.Op{get(fmt.Sprint("key", (i+j)*7919%keys))}}}
					}
					answer(batch)
				}
				b.ReportMetric(float64((processorTime(b)-from)/time.Duration(b.N)), "cpu-ns/op")
			})
		}
	}
}

func processorTime(b *testing.B) time.Duration {
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
		b.Fatal(err)
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

// install copies a replica's state to another one, as a snapshot does.
func install(t *testing.T, from, to *statestore.Replica) {
	t.Helper()
	snapshot, err := from.Snapshot()
	if err != nil {
		t.Fatal(err)
	}
	defer snapshot.Close()
	install := to.NewInstall(snapshot.Mark)
	chunk, err := snapshot.Next()
	for ; err == nil; chunk, err = snapshot.Next() {
		if err := install.Add(chunk); err != nil {
			t.Fatal(err)
		}
	}
	if err != io.EOF {
		t.Fatal(err)
	}
	if err := install.Finish(); err != nil {
		t.Fatal(err)
	}
}
