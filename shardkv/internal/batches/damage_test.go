package batches

import (
	"bytes"
	"log/slog"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// oneShard is a store that serves all names, including those of pages.
type oneShard struct{ store }

func (x *oneShard) Shard([]byte) shardmap.ShardID { return 0 }

func (x *oneShard) Read(name []byte) (keyspace.Stored, ReadOutcome, error) {
	return x.stored[string(name)], KeyRead, nil
}

// TestALostPageEndsAProgram checks that a program that misses a page runs again a few times, and then fails.
func TestALostPageEndsAProgram(t *testing.T) {
	interpreter := NewInterpreter(rand.Uint64, slog.New(slog.DiscardHandler))
	keys := &oneShard{store{stored: make(map[string]keyspace.Stored)}}
	program := func(line string) *Program { return &Program{Commands: []Command{{Args: bytes.Fields([]byte(line))}}} }
	isImport := false
	run := func(p *Program, state CrossGroupState) Result {
		p.Rewind()
		return (&Batch{Programs: []*Program{p}, CrossGroupState: state, IsImport: isImport}).Run(interpreter, keys, 1 /* now */)
	}
	push := program("rpush list" + strings.Repeat(" element", 5_000))
	run(push, CrossGroupState{})
	for _, c := range push.changes {
		if !c.Page {
			keys.stored[string(c.Key)] = keyspace.Stored{Version: 1, Kind: c.Kind, Body: c.Body}
		}
	}
	// A batch that has mixed snapshots cannot tell a lost page from a concurrent write.
	mixed := CrossGroupState{Fetched: make(map[string]keyspace.Stored), MixesSnapshots: true}
	for _, c := range []struct {
		state    CrossGroupState
		isImport bool
		retries  int
		want     machine.Code
	}{
		{retries: missingPageRetriesMax, want: machine.CodeInvalid},
		{state: mixed, retries: tornRunsMax, want: machine.CodeBusy},
		{isImport: true, retries: tornRunsMax, want: machine.CodeBusy},
	} {
		isImport = c.isImport
		pop := program("lpop list")
		for i := range c.retries {
			if r := run(pop, c.state); len(r.Unfinished) != 1 || r.Unfinished[0].Reason != NextBatch {
				t.Fatalf("run %d: %+v, want another run", i, r)
			}
		}
		if c.state.Fetched == nil && (len(pop.Keys) != 1 || string(pop.Keys[0]) != "list") {
			t.Errorf("the program has the keys %q, want only the list", pop.Keys)
		}
		if u := run(pop, c.state).Unfinished[0]; u.Reason != PageMissing || u.Refusal.Refused != c.want || string(u.TornName) != "list" {
			t.Errorf("the last run ends with %+v, want the code %d for the list", u, c.want)
		}
	}
}
