package flotillatest_test

import (
	"context"
	"errors"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/node/flotillatest"
)

func TestThreeNodes(t *testing.T) {
	began := time.Now()
	cluster := flotillatest.Start(t, flotillatest.Nodes(3))
	t.Logf("ready after %v", time.Since(began))
	c := cluster.Client()
	ctx, cancel := context.WithTimeout(t.Context(), wait.Deadline)
	defer cancel()
	cluster.LoseNextAnswer()
	if _, err := c.Incr(ctx, "n", 1); !errors.Is(err, client.ErrUnknownOutcome) {
		t.Fatalf("with a lost response: got %v, want ErrUnknownOutcome", err)
	}
	leader := cluster.LeaderOf("n")
	cluster.Kill(leader)
	cluster.MoveShardOf("n")
	conn, err := net.Dial("tcp", cluster.RedisAddr())
	if err != nil {
		t.Fatal(err)
	}
	conn.Close()
	cluster.Restart(leader)
	if n, err := c.Incr(ctx, "n", 1); n != 2 || err != nil {
		t.Fatalf("got %d, %v, want 2", n, err)
	}
}

// TestALockExpiresWhenTheClockJumps checks that a lock expires when the clock jumps and no timer
// fires, as in a process that resumes after a pause.
func TestALockExpiresWhenTheClockJumps(t *testing.T) {
	began := time.Now()
	cluster := flotillatest.Start(t)
	t.Logf("ready after %v", time.Since(began))
	var pauseNanos atomic.Int64
	clock := func() time.Time { return time.Now().Add(time.Duration(pauseNanos.Load())) }
	c, err := client.New(client.Options{Servers: cluster.Servers(), Clock: clock, Timeout: wait.Deadline})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	lock, err := c.Lock(t.Context(), "job", client.LockTTL(time.Hour))
	if err != nil {
		t.Fatal(err)
	}
	if _, err := c.TryLock(t.Context(), "job"); !errors.Is(err, client.ErrLocked) {
		t.Errorf("TryLock of a held lock: got %v, want ErrLocked", err)
	}
	for holder, err := range c.WatchHolder(t.Context(), "job") {
		if err != nil || holder.Token != lock.Token() {
			t.Errorf("the holder is %+v, %v, want token %d", holder, err, lock.Token())
		}
		break
	}
	writeIfHeld := func() bool {
		result, err := c.Txn().If(lock.Held()).Then(client.CommandOp("RPUSH", "list", "x")).Commit(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		return result.Succeeded
	}
	if !writeIfHeld() {
		t.Error("the holder cannot write")
	}
	pauseNanos.Store(int64(50 * time.Minute))
	if lock.Context().Err() == nil {
		t.Error("the context is alive after the pause")
	}
	pauseNanos.Store(0)
	if err := lock.Unlock(t.Context()); !errors.Is(err, client.ErrNotHeld) || writeIfHeld() {
		t.Errorf("Unlock has returned %v, or the former holder can write", err)
	}
	err = c.Update(t.Context(), func(tx *client.Tx) error { tx.Require(lock.Held()); tx.Delete("list"); return nil })
	if !errors.Is(err, client.ErrConditionFailed) {
		t.Errorf("Update of the former holder: got %v, want ErrConditionFailed", err)
	}
	for item, err := range c.Scan(t.Context()) {
		if err != nil || item.Type != client.TypeList {
			t.Errorf("got %+v, %v, want only the list", item, err)
		}
	}
}
