package batches

import (
	"testing"

	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/keys/ownership"
	"github.com/flotilla-kv/flotilla/internal/redis/commands"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

var someOwner = ownership.NewID([ownership.RandomBytes]byte{1})

// A script can compute names that the request does not declare, so only the check of its changes sees them.
func TestOnlyTheCommandsOfOwnersChangeTheirRecords(t *testing.T) {
	for _, name := range [][]byte{someOwner.Lease(), someOwner.KeyList()} {
		for usesOwner, want := range map[bool]string{false: ReservedNameMessage, true: ""} {
			p := &Program{UsesOwner: usesOwner, changes: []keyspace.Change{{Key: name}}}
			p.Answer = new(machine.Answer)
			if got := p.checkChanges(); got != want {
				t.Errorf("a change of %q with UsesOwner %v has the refusal %q, want %q", name, usesOwner, got, want)
			}
		}
	}
}

func TestRenameDropsOnlyTheMarkOfAnOwner(t *testing.T) {
	const year8500 = 206_067_542_400_000
	mark := someOwner.Number().Mark([]byte("old"))
	for _, c := range []struct {
		hasOwner     bool
		expiry, want int64
	}{
		{true, mark, 0},
		{true, year8500, year8500},
		{false, mark, mark},
	} {
		env := envOf(keyspace.EmptySource{}, worldTime, 0 /* seed */)
		new(Batch).prepare(env, new(store))
		if c.hasOwner {
			env.Space.Stored(someOwner.Number().Reservation()).SetOwnerRecord(0)
		}
		env.Space.Key([]byte("old")).SetBytes([]byte("v"), c.expiry)
		r := commands.Run(env, argsOf("rename", "old", "new"))
		if got := env.Space.Key([]byte("new")).Expires(); got != c.want || r.IsError() {
			t.Errorf("%+v: the new key has the expiry %d (reply %q)", c, got, r.Text)
		}
	}
}
