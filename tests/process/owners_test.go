//go:build process && long

package process

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/keys/ownership"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

const (
	// owningClient is the first argument that makes this test binary run as the program of TestOwnedKeysEndAfterAKill.
	owningClient = "owning-client"
	// The program holds ownedKeyCount keys that begin with ownedPrefix, with the default TTL.
	ownedKeyCount = 2000
	ownedPrefix   = "owned/"
)

// ownUntilKilled writes keys with an owner, and returns when it has lost them.
func ownUntilKilled(servers []string) error {
	ctx := context.Background()
	kv, err := client.New(client.Options{Servers: servers, Timeout: wait.Deadline})
	if err != nil {
		return err
	}
	owner, err := kv.NewOwner(ctx)
	if err != nil {
		return err
	}
	var puts errgroup.Group
	puts.SetLimit(64)
	for i := range ownedKeyCount {
		puts.Go(func() error { return owner.Put(ctx, fmt.Sprint(ownedPrefix, i), nil) })
	}
	if err := errors.Join(puts.Wait(), owner.Put(ctx, "taken", nil)); err != nil {
		return err
	}
	fmt.Println("holding")
	<-owner.Context().Done()
	return owner.Err()
}

// awaitOwnedKeys waits until at most countMax of the program's keys are left, and returns how many there are.
func awaitOwnedKeys(t *testing.T, kv *client.Client, countMax uint64) (n uint64) {
	t.Helper()
	wait.NoError(t, func() (err error) {
		if n, err = kv.Count(t.Context(), client.Prefix(ownedPrefix)); err == nil && n > countMax {
			return fmt.Errorf("%d keys are left, want at most %d", n, countMax)
		}
		return err
	})
	return n
}

// leaderOfOwner returns the node that leads the group with the lease of a key's owner.
func leaderOfOwner(t *testing.T, c *processes.Cluster, kv *client.Client, key string) int {
	t.Helper()
	item, err := kv.Get(t.Context(), key)
	number, isOwned := ownership.OfMark([]byte(key), item.Expires.UnixMilli())
	if !isOwned {
		t.Fatalf("the key is %+v (%v), want it to have an owner", item, err)
	}
	return c.LeaderOf(string(number.Reservation()))
}

// TestOwnedKeysEndAfterAKill reports how soon the keys of a program vanish after kill -9. A key that another owner has
// taken from the program must stay.
func TestOwnedKeysEndAfterAKill(t *testing.T) {
	c := processes.Bootstrap(t, 3 /* nodes */, cluster.Shape{Shards: 8, Groups: 3})
	ctx, kv := t.Context(), c.Client()
	survivor, err := kv.NewOwner(ctx, client.OwnerTTL(wait.Deadline))
	if err != nil {
		t.Fatal(err)
	}
	for _, round := range []struct {
		name string
		// fault runs after the program is killed. leader is the node that leads the group of its lease.
		fault func(leader int)
	}{
		{"only the program", func(int) {}},
		{"the program and the leader", c.Kill},
		{"the program, and the leader once a key is gone", func(leader int) {
			awaitOwnedKeys(t, kv, ownedKeyCount-1)
			c.Kill(leader)
			t.Logf("once the groups served again, %d keys were left", awaitOwnedKeys(t, kv, ownedKeyCount))
		}},
	} {
		c.Settle()
		program := processes.Launch(t, os.Args[0], "program", owningClient, strings.Join(c.Servers(), ","))
		program.WaitLine("holding", wait.Deadline)
		leader := leaderOfOwner(t, c, kv, "taken")
		if err := survivor.Put(ctx, "taken", nil); err != nil {
			t.Fatal(err)
		}
		if n := awaitOwnedKeys(t, kv, ownedKeyCount); n != ownedKeyCount {
			t.Fatalf("the running program has %d keys, want %d", n, ownedKeyCount)
		}
		program.Kill()
		killedAt := time.Now()
		round.fault(leader)
		awaitOwnedKeys(t, kv, 0)
		t.Logf("kill -9 of %s, with a TTL of 10 s: all keys are gone after %v", round.name, time.Since(killedAt).Round(time.Millisecond))
		if !c.IsRunning(leader) {
			c.Start(leader)
		}
		if item, err := kv.Get(ctx, "taken"); err != nil || !item.Owned() {
			t.Fatalf("the key of the other owner is %+v (%v), want it to stay", item, err)
		}
	}
	if err := survivor.Close(ctx); err != nil {
		t.Error(err)
	}
	c.Settle()
	c.MustVerify()
}
