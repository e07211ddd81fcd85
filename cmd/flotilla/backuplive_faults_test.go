package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/size"
)

func TestALiveRestoreBesideWritersAndFaults(t *testing.T) {
	for seed := range size.Choose(t, uint64(1), 12) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			withCluster(t, func(_ *testing.T, c testCluster) { c.restoreBesideFaults(seed) })
		})
	}
}

// restoreBesideFaults restores a backup again and again, and kills the restore at random. Meanwhile clients delete, write
// and clear its keys, shards move, and nodes are killed.
func (c testCluster) restoreBesideFaults(seed uint64) {
	c.Bootstrap(3, cluster.Shape{Shards: 4, Groups: 2})
	dir, lists := c.t.TempDir(), []string{"cleared", "pushed"}
	for _, key := range lists {
		c.writeStagedList(key)
	}
	c.mustRun("put string old", "backup create "+dir)
	w := &restoreWorkload{kv: c.Client()}
	c.noError(c.withBackup(dir, func(b *backup.RebuiltCluster, target backup.Cluster) error {
		// Requests take time, so that the others get between them.
		target = hookedCluster{Cluster: target, afterCall: func(any) { time.Sleep(100 * time.Millisecond) }}
		restore := func(ctx context.Context, random *rand.Rand) error {
			ctx, kill := context.WithTimeout(ctx, time.Duration(random.IntN(3000))*time.Millisecond)
			defer kill()
			deadline, _ := ctx.Deadline()
			if _, err := b.LoadKeys(ctx, keepExisting, target, nil); err != nil && time.Now().Before(deadline) {
				return err
			}
			return nil
		}
		stop := c.repeatEach(seed, restore, w.rewriteString, w.rewriteList, w.clearList)
		defer stop()
		random := rand.New(rand.NewPCG(seed, 0))
		for round := 0; round < 3 || (round < 30 && (w.returnedLists.Load() == 0 || w.ownLists.Load() == 0)); round++ {
			c.MoveShardOf(lists[random.IntN(len(lists))])
			victim := c.LeaderOf(lists[random.IntN(len(lists))])
			time.Sleep(time.Duration(random.IntN(2000)) * time.Millisecond)
			c.Kill(victim)
			time.Sleep(3 * time.Second)
			c.Start(victim)
			c.WaitReady(victim)
		}
		return nil
	}))
	if w.returnedLists.Load() == 0 || w.ownLists.Load() == 0 {
		c.t.Errorf("a deleted list has returned %d times, and the client was faster %d times; want both", w.returnedLists.Load(), w.ownLists.Load())
	}
	c.mustRun("backup restore --keep-existing "+dir, "verify")
	c.noError(checkStagedList(c.listItems("cleared")))
	c.expectNoOrphanedPages()
}

// repeatEach calls each step in a loop of its own, until the returned function is called.
func (c testCluster) repeatEach(seed uint64, steps ...func(context.Context, *rand.Rand) error) (stop func()) {
	ctx, cancel := context.WithCancel(c.t.Context())
	var loops sync.WaitGroup
	for i, step := range steps {
		loops.Go(func() {
			for random := rand.New(rand.NewPCG(seed, uint64(1+i))); pauseAtRandom(ctx, random) == nil; {
				if err := step(ctx, random); err != nil && ctx.Err() == nil {
					c.t.Error(err)
					return
				}
			}
		})
	}
	return func() {
		cancel()
		loops.Wait()
	}
}

func pauseAtRandom(ctx context.Context, random *rand.Rand) error {
	return tick.Sleep(ctx, time.Duration(random.IntN(1500))*time.Millisecond)
}

// restoreWorkload has the clients of restoreBesideFaults. Each has a key of its own, so it knows what that must hold.
type restoreWorkload struct {
	kv *client.Client
	// returnedLists counts how often rewriteList has found its list restored, and ownLists how often it has not.
	returnedLists, ownLists atomic.Int64
}

func (w *restoreWorkload) rewriteString(ctx context.Context, random *rand.Rand) error {
	want := fmt.Sprint(random.Uint64())
	_, delErr := w.kv.Do(ctx, "DEL", "string")
	pauseErr := tick.Sleep(ctx, time.Duration(random.IntN(300))*time.Millisecond)
	_, setErr := w.kv.Do(ctx, "SET", "string", want)
	if err := errors.Join(delErr, pauseErr, setErr, pauseAtRandom(ctx, random)); err != nil {
		return err
	}
	item, err := w.kv.Get(ctx, "string")
	if err == nil && string(item.Value) != want {
		err = fmt.Errorf("the string has %q, but the client has written %q", item.Value, want)
	}
	return err
}

func (w *restoreWorkload) rewriteList(ctx context.Context, random *rand.Rand) error {
	if _, err := w.kv.Do(ctx, "DEL", "pushed"); err != nil {
		return err
	}
	if err := errors.Join(pauseAtRandom(ctx, random), pauseAtRandom(ctx, random)); err != nil {
		return err
	}
	r, err := w.kv.Do(ctx, "RPUSH", "pushed", "new")
	if err := errors.Join(err, pauseAtRandom(ctx, random)); err != nil {
		return err
	}
	length, _ := r.Int()
	items, err := readList(ctx, w.kv, "pushed")
	switch {
	case err != nil:
		return err
	case int64(len(items)) != length || !slices.Contains(items[length-1:], "new"):
		return fmt.Errorf("the list has %d items, but had %d after the client's push", len(items), length)
	case length == 1:
		w.ownLists.Add(1)
		return nil
	}
	w.returnedLists.Add(1)
	return checkStagedList(items[:length-1])
}

func (w *restoreWorkload) clearList(ctx context.Context, _ *rand.Rand) error {
	items, err := readList(ctx, w.kv, "cleared")
	if err == nil && len(items) > 0 {
		err = checkStagedList(items)
	}
	if err == nil { // A clear skips the shards in which it finds no key.
		_, err = w.kv.Do(ctx, "SET", "clear{cleared}", 1)
	}
	if err == nil {
		_, err = w.kv.Clear(ctx, client.Prefix("clear"))
	}
	return err
}
