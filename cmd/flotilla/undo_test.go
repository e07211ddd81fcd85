package main

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/client/partition"
	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/etcd/store"
	"github.com/flotilla-kv/flotilla/internal/etcd/virtual"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// The tests in this file try a live restore, and a clear of only a part, on everything that our own libraries and ports keep in
// keys. docs/reference/backup.md has their results in a table.

// backUp makes a backup, and returns the command line that restores its missing keys.
func (c testCluster) backUp() (restore string) {
	dir := c.t.TempDir()
	c.mustRun("backup create " + dir)
	return "backup restore " + dir + " --keep-existing"
}

// isHeld reports whether a write with a fence takes effect.
func isHeld(c testCluster, kv *client.Client, fence client.Compare) bool {
	c.t.Helper()
	result, err := kv.Txn().If(fence).Then(client.PutOp("fenced", nil)).Commit(c.t.Context())
	c.noError(err)
	return result.Succeeded
}

func (c testCluster) lock(kv *client.Client, name, value string) *client.Lock {
	c.t.Helper()
	l, err := kv.Lock(c.t.Context(), name, client.LockTTL(time.Hour), client.LockValue([]byte(value)))
	c.noError(err)
	return l
}

// lockLater queues up for a lock, and returns a function that waits for it.
func (c testCluster) lockLater(kv *client.Client, name, value string) func() *client.Lock {
	var l *client.Lock
	var err error
	var waiter sync.WaitGroup
	waiter.Go(func() {
		ctx, cancel := context.WithTimeout(c.t.Context(), 2*time.Minute)
		defer cancel()
		l, err = kv.Lock(ctx, name, client.LockValue([]byte(value)))
	})
	time.Sleep(time.Second)
	return func() *client.Lock {
		waiter.Wait()
		c.noError(err)
		return l
	}
}

func (c testCluster) expectLeader(kv *client.Client, name, want string) {
	c.t.Helper()
	if h, err := kv.Holder(c.t.Context(), name); err != nil || string(h.Value) != want {
		c.t.Errorf("the holder of %s is %q (%v), want %s", name, h.Value, err, want)
	}
}

func TestUndoBringsNoLockBack(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Bootstrap(1, smallShape)
		kv := c.Client()
		clients := map[string]*client.Client{"app/leader": kv, "app/{tagged}": kv.Database(3)}
		former := make(map[string]*client.Lock)
		for name, kv := range clients {
			former[name] = c.lock(kv, name, "a")
		}
		const lookalike = "app/{x}/lock/AAAAAAAAAAAAAAAAAAAAAAAAAA"
		c.mustRun("put " + lookalike + " mine")
		restore := c.backUp()
		c.expectReply("OK", "FLUSHALL")
		for name, kv := range clients {
			c.lock(kv, name, "b")
		}
		// Without --keep-existing, the key of the new holder is no reason to refuse.
		c.expect(strings.Replace(restore, "--keep-existing", "--prefix app/", 1), exitOK, "left out 1 key of locks")
		c.expect(restore, exitOK, "left out 2 keys of locks")
		c.expect("get "+lookalike, exitOK, "mine")
		for name, kv := range clients {
			if c.expectLeader(kv, name, "b"); isHeld(c, kv, former[name].Held()) {
				t.Errorf("the former holder of %s can write", name)
			}
		}
	})
}

// TestNodesDropTheLocksOfAnOldRestore sends what the commands of releases 0.6.0 and 0.7.0 send.
func TestNodesDropTheLocksOfAnOldRestore(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Bootstrap(1, cluster.Shape{Shards: 1, Groups: 1})
		conn, err := c.nodes().Conn(c.GRPC(0))
		c.noError(err)
		m, expiry := c.Map(), time.Now().Add(time.Hour).UnixMilli()
		lock := &flotillav1.LoadRecord{Name: []byte("{a}/lock/AAAAAAAAAAAAAAAAAAAAAAAAAA"), Value: []byte("1 "), ExpireAt: expiry}
		entry := &flotillav1.LoadRecord{Name: []byte(carts.TablePrefix() + "worker/a"), Value: []byte("{}")}
		for _, records := range [][]*flotillav1.LoadRecord{{lock}, {lock, {Name: []byte("inserted")}, entry}} {
			q := &flotillav1.InsertKeysRequest{ClusterId: m.ClusterId, Group: m.Groups[1].Id}
			for _, r := range records {
				q.Parts = append(q.Parts, &flotillav1.InsertPart{Key: r, Last: true})
			}
			response, err := flotillav1.NewLiveRestoreClient(conn).InsertKeys(t.Context(), q)
			c.noError(backup.ResponseError(response, err))
			for i, r := range records {
				if outcome := response.Results[i].Outcome; (outcome == flotillav1.InsertResult_EXISTS) != (r == lock || r == entry) {
					t.Errorf("%s has the outcome %v", r.Name, outcome)
				}
			}
		}
		for _, records := range [][]*flotillav1.LoadRecord{{lock}, {lock, {Name: []byte("loaded")}, entry}} {
			q := &flotillav1.LoadRequest{ClusterId: m.ClusterId, Group: m.Groups[1].Id, Records: records}
			c.noError(backup.ResponseError(flotillav1.NewBackupClient(conn).Load(t.Context(), q)))
		}
		if keys := strings.Fields(c.expect("scan --keys-only", exitOK, "")); !slices.Equal(keys, []string{"inserted", "loaded"}) {
			t.Errorf("the cluster has the keys %q", keys)
		}
	})
}

// TestAClearOfOnePlaceLeavesOneHolder deletes the key of a waiter, and then that of the holder.
func TestAClearOfOnePlaceLeavesOneHolder(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Bootstrap(1, smallShape)
		kv := c.Client()
		clearPlace := func(value string) {
			for item, err := range kv.Scan(t.Context()) {
				if c.noError(err); strings.HasSuffix(string(item.Value), " "+value) {
					c.mustRun("del --yes --prefix " + item.Key)
				}
			}
			time.Sleep(10 * time.Second)
		}
		a := c.lock(kv, "leader", "a")
		awaitB := c.lockLater(kv, "leader", "b")
		awaitC := c.lockLater(kv, "leader", "c")
		restore := c.backUp()
		clearPlace("b")
		c.expectLeader(kv, "leader", "a")
		clearPlace("a")
		c.mustRun(restore)
		next := awaitC()
		c.expectLeader(kv, "leader", "c")
		if a.Err() == nil || isHeld(c, kv, a.Held()) || !isHeld(c, kv, next.Held()) || next.Token() <= a.Token() {
			t.Errorf("the first holder has the error %v and the token %d, and the next one the token %d", a.Err(), a.Token(), next.Token())
		}
		c.noError(next.Unlock(t.Context()), awaitB().Err())
	})
}

// count increments a counter in each partition at its owner, as examples/counter does, and checks the results.
func (s *testSet) count(want int64, workers ...*partition.Worker[int]) {
	s.t.Helper()
	for id := range 12 {
		wait.NoError(s.t, func() (err error) {
			for _, w := range workers {
				err = w.DoPartition(s.t.Context(), id, func(p *partition.Partition, _ int) error {
					results, err := p.Commit(s.t.Context(), client.IncrOp(p.Prefix()+"n", 1))
					if err == nil && results[0].Number != want {
						s.t.Errorf("partition %d counts %d, want %d", id, results[0].Number, want)
					}
					return err
				})
				if err == nil {
					break
				}
			}
			return err
		})
	}
}

func TestUndoBringsNoWorkerBack(t *testing.T) {
	withTestSet(t, func(t *testing.T, s *testSet) {
		const warning = `the running workers of set "carts" do not see restored keys`
		a, b := s.join("a", 0), s.join("b", 0)
		s.awaitShown("12 open")
		s.count(1, a, b)
		restore := s.backUp()
		s.noError(a.Leave())
		c := s.join("c", 0)
		if out := s.expect(restore, exitOK, ": 0 keys"); strings.Contains(out, warning) {
			t.Errorf("no data has returned, but the command prints %s", out)
		}
		d := s.join("d", 0)
		s.count(2, b, c, d)

		s.expectReply("OK", "FLUSHALL")
		s.expect(restore+" --dry-run", exitOK, warning)
		s.expect(restore, exitFailed, "nothing was restored: "+warning)
		s.expect(strings.Replace(restore, "--keep-existing", "--prefix carts/{carts/1", 1), exitFailed, warning)
		s.expect(restore+" --accept-loss", exitOK, warning)
		s.count(2, b, c, d)

		s.noError(b.Leave(), c.Leave(), d.Leave())
		s.expectReply("OK", "FLUSHALL")
		if out := s.expect(restore, exitOK, ""); strings.Contains(out, warning) {
			t.Errorf("no worker is running, but the command prints %s", out)
		}
		s.expect("partitions show carts", exitOK, "12 partitions, 0 workers")
		s.count(2, s.join("e", 0))
	})
}

// TestASetSurvivesAClearOfAPartAndItsUndo restores both before and after the workers have recovered.
func TestASetSurvivesAClearOfAPartAndItsUndo(t *testing.T) {
	withTestSet(t, func(t *testing.T, s *testSet) {
		workers := []*partition.Worker[int]{s.join("a", 0), s.join("b", 0)}
		restore, count := s.backUp(), int64(0)
		s.noError(workers[0].Leave())
		workers[0] = s.join("c", 0)
		for _, pause := range []time.Duration{0, 2 * workerTTL} {
			for _, part := range []string{"}/", "}/table/", "}/table/head", "}/table/worker/", "}/table/worker/b", "}/state/", "}/lease/", "}/lease/c", "/2}/fence"} {
				s.mustRun("del --yes --prefix carts/{carts" + part)
				time.Sleep(pause)
				s.mustRun(restore)
				count++
				s.count(count, workers...)
				s.awaitShown("12 open")
				s.awaitShown("2 workers")
			}
		}
	})
}

// TestPartitionsShowSaysHowToRepairAConflict has no workers of this release, because these would repair the table.
func TestPartitionsShowSaysHowToRepairAConflict(t *testing.T) {
	withTestSet(t, func(t *testing.T, s *testSet) {
		s.joinOld("live")
		s.joinOld("other")
		for name, lease := range map[string]string{"live": "live", "other": "other", "gone": "live"} {
			holder, err := s.kv.Holder(t.Context(), carts.LeaseName(lease))
			s.noError(err)
			s.put(carts.TablePrefix()+"worker/"+name, fmt.Appendf(nil, `{"lease":%d,"partitions":[1]}`, holder.Token))
		}
		s.expect("partitions show carts", exitFailed, "have ended, run: flotilla del -- 'carts/{carts}/table/worker/gone'\n")
		s.mustRun("del -- carts/{carts}/table/worker/gone")
		s.expect("partitions show carts", exitFailed, "join again, run: flotilla del -- 'carts/{carts}/table/worker/other'\n")
		s.mustRun("del -- carts/{carts}/table/worker/other", "partitions show carts")
	})
}

func TestUndoBesideAnOwner(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Bootstrap(1, smallShape)
		kv := c.Client()
		owner, err := kv.NewOwner(t.Context())
		c.noError(err)
		c.noError(owner.Put(t.Context(), "owned/1", nil), owner.Put(t.Context(), "owned/2", nil))
		c.mustRun("put plain 1")
		restore := c.backUp()
		c.mustRun("del --yes --prefix owned/1")
		c.expect(restore, exitOK, "a program with an Owner must put its keys again")
		c.expectReply("2", "DBSIZE")

		c.expectReply("OK", "FLUSHALL")
		whole := strings.TrimSuffix(restore, " --keep-existing")
		for _, flags := range []string{"", " --dry-run"} {
			c.expect(whole+flags, exitFailed, "has the records of a program's Owner, which FLUSHALL does not remove: stop that program")
		}
		c.expect(restore, exitOK, ": 1 keys")
		c.noError(owner.Put(t.Context(), "owned/1", nil))
		c.expect(whole, exitFailed, " has keys")

		c.expectReply("OK", "FLUSHALL")
		kv.Close()
		time.Sleep(11 * time.Second)
		c.mustRun(whole)
		wait.For(t, "the end of the restored owner", func() bool { return c.redis([]string{"DBSIZE"})[0].N == 1 })
	})
}

func TestUndoOfAKeyWithReceipts(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Bootstrap(1, smallShape)
		once := []string{"ONCE", "payment", "600", "INCRBY", "counter", "41"}
		c.expectReply("41", once...)
		restore := c.backUp()
		for _, deletion := range []string{"del counter", "del --yes --prefix count"} {
			c.mustRun(deletion, restore+" --prefix count")
			c.expectReply("41", once...)
			c.expectReply("41", "GET", "counter")
		}
		whole := strings.TrimSuffix(restore, " --keep-existing")
		c.mustRun("del counter")
		c.expect(whole, exitFailed, "has receipts of ONCE")
		c.expectReply("OK", "FLUSHALL")
		c.mustRun(whole)
	})
}

func TestUndoOfAVirtualEtcd(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Bootstrap(1, smallShape)
		etcd := c.writeEtcd()
		expectKeys := func(want int64) (revision int64) {
			t.Helper()
			r, err := virtual.Call(t.Context(), etcd, store.Range, &pb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}, CountOnly: true})
			if c.noError(err); r.Count != want {
				t.Errorf("the etcd has %d keys, want %d", r.Count, want)
			}
			return r.Header.Revision
		}
		restore := c.backUp()
		c.expect("del --yes --prefix etcd:", exitFailed, "holds a virtual etcd")
		c.expectReply("OK", "FLUSHALL")
		expectKeys(itemCount)
		c.expect(strings.TrimSuffix(restore, " --keep-existing"), exitFailed, "has a virtual etcd, which FLUSHALL does not remove")

		_, err := virtual.Call(t.Context(), etcd, store.Delete, &pb.DeleteRangeRequest{Key: itemOf("etcd key", 0)})
		c.noError(err)
		c.expect(restore, exitOK, "virtual etcds that exist get no keys back: "+etcdName+". To replace one with its backup, run flotilla etcd delete")
		revision := expectKeys(itemCount - 1)
		c.mustRun("etcd delete --accept-loss "+etcdName, restore)
		if restored := expectKeys(itemCount); restored <= revision {
			t.Errorf("the revision has gone from %d to %d", revision, restored)
		}
	})
}

// TestUndoOfTheRecipes uses the keys of docs/recipes.md.
func TestUndoOfTheRecipes(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Bootstrap(1, smallShape)
		ctx, kv := t.Context(), c.Client()
		queue := kv.Stream("queue")
		addJob := func() {
			_, err := queue.Add(ctx, map[string][]byte{"task": nil})
			c.noError(err)
		}
		claimJob := func() error {
			_, err := queue.Group("workers").Claim(ctx, "worker", 0, 1)
			return err
		}
		c.noError(queue.Group("workers").Create(ctx, "0"))
		addJob()
		c.mustRun("put views/home 41", "put views/help 41", "put rate/a 2 --ttl 1m", "put config{app}/min 2", "put config{app}/max 8")
		settings, err := kv.Mirror(ctx, "config{app}/")
		c.noError(err)
		defer settings.Close()
		restore := c.backUp()

		for _, prefix := range []string{"views/", "rate/", "queue", "config{app}/min"} {
			c.mustRun("del --yes --prefix " + prefix)
		}
		wait.For(t, "the deletion in the mirror", func() bool { return len(settings.Items()) == 1 })
		c.mustRun("incr views/help")
		addJob()
		c.mustRun(restore)
		wait.For(t, "the restored key in the mirror", func() bool { return len(settings.Items()) == 2 })
		c.expect("incr views/home", exitOK, "42")
		c.expect("incr views/help", exitOK, "2")
		c.expect("get rate/a", exitOK, "2")
		if err := claimJob(); !strings.Contains(fmt.Sprint(err), "NOGROUP") {
			t.Errorf("a worker of a queue that was begun anew gets %v", err)
		}
		c.expectReply("OK", "RENAME", "queue", "queue-new")
		c.mustRun(restore)
		_, err = queue.Group("workers").Read(ctx, "worker", 1)
		c.noError(err, claimJob())

		time.Sleep(time.Minute)
		c.mustRun(restore)
		if _, err := kv.Get(ctx, "rate/a"); !errors.Is(err, client.ErrNotFound) {
			t.Errorf("the window of the rate limit has not ended: %v", err)
		}
	})
}

// TestUndoOfAFlushThatGoesToAllNodes begins at the node that is farthest from the config group's leader, so that the first
// flush gets the last event.
func TestUndoOfAFlushThatGoesToAllNodes(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		const keys = 300
		c.createInZones(cluster.Shape{Shards: 32, Groups: 3}, "a", "b", "c")
		mset := []string{"MSET"}
		for i := range keys {
			mset = append(mset, fmt.Sprint("key", i), "v")
		}
		c.expectReply("OK", mset...)
		restore := "backup restore " + c.startArchive() + " --keep-existing --at "
		c.SetDelay(30 * time.Millisecond)
		time.Sleep(time.Second)
		leader := c.Leader(1)
		var flushes sync.WaitGroup
		for i := range 3 {
			flushes.Go(func() { c.redisAt((leader+1+i)%3, []string{"FLUSHALL"}) })
			time.Sleep(10 * time.Millisecond)
		}
		flushes.Wait()
		time.Sleep(5 * time.Second)

		lines := regexp.MustCompile(`(?m)^(\d+) +(\S+) .* clear `).FindAllStringSubmatch(c.expect("events --people", exitOK, ""), -1)
		if len(lines) != 3 || !slices.IsSortedFunc(lines, func(a, b []string) int { return strings.Compare(a[2], b[2]) }) {
			t.Fatalf("want three clears in the order of their times, got %q", lines)
		}
		first, last := lines[0][2], lines[2][2]
		c.expect(restore+last+" --dry-run", exitOK, "To undo it too, use --at "+first)
		if out := c.expect(restore+first, exitOK, fmt.Sprintf(": %d keys", keys)); strings.Contains(out, "warning") {
			t.Errorf("a restore to the first time prints %s", out)
		}
	})
}

// TestWhatCannotSucceedFailsAtOnce runs in virtual time, so any wait shows.
func TestWhatCannotSucceedFailsAtOnce(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		restore := "backup restore " + c.createWithBackup()
		c.mustRun("del old", "freeze")
		for _, test := range []struct {
			line, want string
			code       int
		}{
			{"backup restore /nowhere --at yesterday", "want a time with its zone", exitUsage},
			{"backup restore /nowhere --occurrence 1", "with --at", exitUsage},
			{restore + " --keep-existing", "the cluster takes no writes", exitFailed},
			{restore + " --prefix o", "the cluster takes no writes", exitFailed},
			{restore + " --keep-existing --dry-run", "would restore 1 keys", exitOK},
			{restore, "frozen", exitFailed},
			{"events --people -o yaml", "want table or json", exitUsage},
			{"events --people --limit -1", "--limit", exitUsage},
		} {
			began := time.Now()
			if out := c.expect(test.line, test.code, test.want); time.Since(began) > time.Second {
				t.Errorf("%s has taken %v, and prints %s", test.line, time.Since(began), out)
			}
		}
		c.mustRun("freeze --undo", "user set default -flotilla|restore")
		time.Sleep(time.Second)
		c.expect(restore+" --keep-existing", exitFailed, `it needs the rule "+flotilla|restore"`)
	})
}
