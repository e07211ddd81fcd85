//go:build process

package process

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/archives"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

var (
	backupCount = flag.Int("backups", 1, "how many backups TestBackup takes")
	backupLoad  = flag.Duration("backup-load", 0, "how long the load of TestBackup lasts at least")
)

const (
	counterKeys  = 16
	accountCount = 32
	accountMoney = 1000
	// writesMax roughly limits the writes of each client, so that a test can read them all back.
	writesMax = 40_000
)

// restoredShapes lists the shapes of the clusters that backups are restored into. The source cluster has 3 nodes, 4
// groups and 16 shards. devNodes is the number of nodes of a development cluster, which runs in one process. If it is
// 0, the cluster has three processes instead, and one of them is killed during the restore.
var restoredShapes = []struct {
	devNodes int
	cluster.Shape
}{
	{devNodes: 0, Shape: cluster.Shape{Shards: 32}},
	{devNodes: 1, Shape: cluster.Shape{Shards: 64, Groups: 3}},
	{devNodes: 3, Shape: cluster.Shape{Shards: 4, Groups: 4}},
	{devNodes: 2, Shape: cluster.Shape{Shards: 1, Groups: 1}},
	{devNodes: 4, Shape: cluster.Shape{Shards: 512, Groups: 2}},
}

// TestBackup (make run NAME=backups) backs up three nodes under load while an archive runs. Meanwhile shards move, and the
// busiest node is repeatedly killed with -9. The test then restores each backup, and as many random points in time,
// into clusters of other shapes. A restored cluster must have every write that was acknowledged before the time that it
// was restored to (the cut), no write that began more than lagMax after that time, and no partial transaction.
func TestBackup(t *testing.T) {
	c := processes.Bootstrap(t, 3, cluster.Shape{Shards: 16})
	storeBulk(t, c.Redis(0))
	writers := newBackupWriters(t, c)
	dir := filepath.Join(t.TempDir(), "backups")
	names := backUpUnderLoad(t, c, dir, writers)
	c.MustVerify()
	c.KillAll()
	firstCut, lastCut := int64(math.MaxInt64), int64(0)
	for _, r := range archives.Records(t, dir) {
		if i := slices.Index(names, r.Name); i >= 0 {
			t.Run(r.Name, func(t *testing.T) { checkRestored(t, restore(t, dir, i, "--backup", r.Name), writers, r.Cut) })
		}
		firstCut, lastCut = min(firstCut, r.Cut), max(lastCut, r.Cut)
	}
	for i := range names {
		cut := firstCut + rand.Int64N(lastCut-firstCut)
		cutText := time.UnixMilli(cut).UTC().Format("2006-01-02T15:04:05.000Z")
		t.Run("at "+cutText, func(t *testing.T) { checkRestored(t, restore(t, dir, i+1, "--at", cutText), writers, cut) })
	}
}

// backUpUnderLoad takes backups under load, shard moves and kills, and returns their names.
func backUpUnderLoad(t *testing.T, c *processes.Cluster, dir string, writers []*sequenceWriter) (names []string) {
	t.Helper()
	archive := c.StartArchive(dir, "1s")
	ctx, stop := context.WithCancel(t.Context())
	var running sync.WaitGroup
	defer running.Wait()
	defer stop()
	runAll(ctx, &running, writers)
	running.Go(func() { moveRandomly(ctx, c, 300*time.Millisecond, 16 /* shards */, strconv.Itoa) })
	kills := 0
	running.Go(func() {
		// This loop kills a node at least once.
		for ctx.Err() == nil {
			pause(ctx, rand.N(2*time.Second))
			killAndRestart(ctx, c)
			kills++
		}
	})
	for range *backupCount {
		pause(ctx, 2*time.Second+*backupLoad/time.Duration(*backupCount))
		report := runBackup(t, c, "create", dir)
		t.Log(report)
		names = append(names, strings.TrimSuffix(strings.Fields(report)[1], ":"))
	}
	wait.For(t, "a shard has moved", func() bool { return verifiedMoves(c) > 0 })
	archives.WaitCovers(t, dir, time.Now())
	archive.Terminate(wait.Deadline)
	stop()
	running.Wait()
	t.Logf("%d kills, %d moves; written: %v", kills, finishMoves(t, c), writers)
	return names
}

// runAll starts all writers, which write until ctx ends.
func runAll(ctx context.Context, running *sync.WaitGroup, writers []*sequenceWriter) {
	for _, s := range writers {
		running.Go(func() { s.run(ctx) })
	}
}

// runBackup runs flotilla backup with a long timeout, and returns its output.
func runBackup(t *testing.T, c *processes.Cluster, args ...string) string {
	t.Helper()
	stdout, stderr, code := c.StartCommand(append([]string{"backup"}, args...)...).Wait(time.Hour)
	if code != 0 {
		t.Fatalf("flotilla backup %s: exit %d: %s", strings.Join(args, " "), code, stderr)
	}
	return strings.TrimSpace(stdout)
}

// restore restores the backup that flags select into a new cluster with one of restoredShapes, and returns that
// cluster's Redis address.
func restore(t *testing.T, dir string, shapeIndex int, flags ...string) (addr string) {
	t.Helper()
	flags = append([]string{"backup", "restore", dir, "--temp", t.TempDir()}, flags...)
	target := restoredShapes[shapeIndex%len(restoredShapes)]
	if target.devNodes > 0 {
		restored := processes.BootstrapDev(t, target.devNodes, target.Shape)
		restoreWithKills(t, restored.Args(flags...))
		restored.MustVerify()
		return restored.RESP(0)
	}
	restored := processes.Bootstrap(t, 3, target.Shape)
	var killing sync.WaitGroup
	killing.Go(func() {
		pause(t.Context(), rand.N(time.Second))
		killAndRestart(t.Context(), restored)
	})
	defer killing.Wait()
	restoreWithKills(t, restored.Args(flags...))
	killing.Wait()
	restored.MustVerify()
	return restored.RESP(0)
}

// restoreWithKills kills the command at random times and reruns it, until one run completes.
func restoreWithKills(t *testing.T, command []string) {
	t.Helper()
	for delayMax := time.Second; ; delayMax *= 2 {
		p := launch(t, "restore", command...)
		select {
		case <-p.Exited:
		case <-time.After(rand.N(delayMax)):
			p.Kill()
		}
		code := p.Cmd.ProcessState.ExitCode()
		switch {
		case code < 0: // killed
		case code == 0, strings.Contains(p.Tail(1), "is already restored"): // the previous run may have been killed just before it exited
			t.Log(p.Tail(1))
			return
		default:
			t.Fatalf("flotilla %s: exit %d: %s", strings.Join(command, " "), code, p.Tail(5))
		}
	}
}

// checkRestored checks that a restored cluster holds the data as of the time cut, in Unix milliseconds.
func checkRestored(t *testing.T, addr string, writers []*sequenceWriter, cut int64) {
	t.Helper()
	for _, s := range writers {
		numbers, err := s.read(t.Context(), addr)
		if err = errors.Join(err, s.check(numbers, cut)); err != nil {
			t.Errorf("%s: %v", s.name, err)
		}
	}
	if money, err := totalBalance(t.Context(), redisAt(t, addr)); err != nil || money != accountCount*accountMoney {
		t.Errorf("all accounts have %d, want %d (%v)", money, accountCount*accountMoney, err)
	}
	checkBulk(t, redisAt(t, addr))
}

// bulkKeys returns the keys of filler data. It never changes, and makes a backup take a while.
func bulkKeys() []string {
	if *backupCount > 1 {
		return numberedKeys("bulk", 400)
	}
	return numberedKeys("bulk", 100)
}

func bulkValue(i int) string { return strings.Repeat(rows{seed: 1}.value(i), 400) } // 100 KiB

func storeBulk(t *testing.T, rdb *redis.Client) {
	t.Helper()
	for i, key := range bulkKeys() {
		wait.NoError(t, func() error { return rdb.Set(t.Context(), key, bulkValue(i), 0).Err() })
	}
}

func checkBulk(t *testing.T, rdb *redis.Client) {
	t.Helper()
	for i, key := range bulkKeys() {
		if value, err := rdb.Get(t.Context(), key).Result(); err != nil || value != bulkValue(i) {
			t.Fatalf("%s differs from what was written: got %d bytes, %v", key, len(value), err)
		}
	}
}

// sequenceWriter is a client that writes the numbers 1, 2, 3 and so on, one at a time.
type sequenceWriter struct {
	name  string
	write func(ctx context.Context, n int) error
	// read returns the numbers that the restored cluster at addr holds.
	read func(ctx context.Context, addr string) ([]int, error)

	// startTimes and endTimes hold the start and end time of each write, in Unix milliseconds.
	startTimes, endTimes []int64
}

// neverDone is the end time of a write that was not acknowledged.
const neverDone = math.MaxInt64

func (s *sequenceWriter) String() string { return fmt.Sprint(s.name, " ", len(s.endTimes)) }

func (s *sequenceWriter) run(ctx context.Context) {
	for ctx.Err() == nil {
		s.startTimes = append(s.startTimes, time.Now().UnixMilli())
		err := s.write(context.Background(), len(s.startTimes)) // the client's own timeout bounds the write
		endTime := time.Now().UnixMilli()
		if err != nil {
			endTime = neverDone
			pause(ctx, 10*time.Millisecond) // the node may be down
		}
		if interval := *backupLoad / writesMax; interval > 0 {
			pause(ctx, interval)
		}
		s.endTimes = append(s.endTimes, endTime)
	}
}

// lagMax returns how far a group's time may lag behind real time. Nodes estimate each other's clocks from pings. A node
// that has stalled reads old pings, and concludes that the other clocks are slow by the length of the stall. The limit
// is tight only under "make run NAME=backups", which has the machine to itself.
func lagMax() time.Duration {
	if *backupCount > 1 {
		return 500 * time.Millisecond
	}
	return 3 * time.Second
}

// check verifies that numbers includes every number acknowledged before cut, and none whose write began more than
// lagMax after cut. A group's time derives from its nodes' estimates of each other's clocks, so in this test it is
// never ahead of real time.
func (s *sequenceWriter) check(numbers []int, cut int64) error {
	slices.Sort(numbers)
	for i, n := range numbers {
		switch {
		case i > 0 && numbers[i-1] == n:
			return fmt.Errorf("number %d was restored twice", n)
		case n < 1 || n > len(s.startTimes):
			return fmt.Errorf("number %d was restored, but was never written", n)
		case s.startTimes[n-1] > cut+lagMax().Milliseconds():
			return fmt.Errorf("number %d was restored, though its write began %d ms after the cut", n, s.startTimes[n-1]-cut)
		}
	}
	for i, endTime := range s.endTimes {
		if _, found := slices.BinarySearch(numbers, i+1); endTime < cut && !found {
			return fmt.Errorf("number %d is missing, though it was acknowledged %d ms before the cut", i+1, cut-endTime)
		}
	}
	return nil
}

func newBackupWriters(t *testing.T, c *processes.Cluster) (writers []*sequenceWriter) {
	t.Helper()
	store := c.Client()
	b := startBalancer(t, c)
	for _, database := range []int{0, 3} {
		writers = append(writers, newCounterWriter(t, store, database))
	}
	for _, kind := range collectionKinds {
		writers = append(writers, newCollectionWriter(t, b.addr, kind))
	}
	if err := c.Redis(0).MSet(t.Context(), msetArgs(numberedKeys("account", accountCount), accountMoney)...).Err(); err != nil {
		t.Fatal(err)
	}
	return writers
}

// newCounterWriter returns a writer that writes its numbers round-robin to a few keys. Each number has a different expiry time.
func newCounterWriter(t *testing.T, store *client.Client, database int) *sequenceWriter {
	keys := numberedKeys("counter", counterKeys)
	tomorrow := time.Now().Add(24 * time.Hour).Truncate(time.Second)
	expiryOf := func(n int) time.Time { return tomorrow.Add(time.Duration(n) * time.Millisecond) }
	write := func(ctx context.Context, n int) error {
		_, err := store.Database(database).Put(ctx, keys[n%counterKeys], []byte(strconv.Itoa(n)), client.ExpireAt(expiryOf(n)))
		if err != nil {
			t.Errorf("number %d: %v", n, err)
		}
		return err
	}
	read := func(ctx context.Context, addr string) ([]int, error) {
		rdb := databaseAt(t, addr, database)
		var numbers []int
		var errs []error
		for _, key := range keys {
			lastNumber, _ := rdb.Get(ctx, key).Int() // 0 if it is missing
			for n := lastNumber; n > 0; n -= counterKeys {
				numbers = append(numbers, n)
			}
			expiry, err := rdb.PExpireTime(ctx, key).Result()
			if lastNumber > 0 && (err != nil || expiry.Milliseconds() != expiryOf(lastNumber).UnixMilli()) {
				errs = append(errs, fmt.Errorf("%s expires at %v (%v), want %v", key, expiry.Milliseconds(), err, expiryOf(lastNumber).UnixMilli()))
			}
		}
		return numbers, errors.Join(errs...)
	}
	return &sequenceWriter{name: fmt.Sprintf("counter in database %d", database), write: write, read: read}
}

type collectionKind struct {
	name     string
	add      func(pipe redis.Pipeliner, key, element string) error
	elements func(rdb *redis.Client, key string) *redis.StringSliceCmd
}

var collectionKinds = []collectionKind{
	{"list", func(pipe redis.Pipeliner, key, e string) error { return pipe.RPush(context.Background(), key, e).Err() },
		func(rdb *redis.Client, key string) *redis.StringSliceCmd {
			return rdb.LRange(context.Background(), key, 0, -1)
		}},
	{"hash", func(pipe redis.Pipeliner, key, e string) error {
		return pipe.HSet(context.Background(), key, e, e).Err()
	},
		func(rdb *redis.Client, key string) *redis.StringSliceCmd {
			return rdb.HKeys(context.Background(), key)
		}},
	{"set", func(pipe redis.Pipeliner, key, e string) error { return pipe.SAdd(context.Background(), key, e).Err() },
		func(rdb *redis.Client, key string) *redis.StringSliceCmd {
			return rdb.SMembers(context.Background(), key)
		}},
	{"zset", func(pipe redis.Pipeliner, key, e string) error {
		return pipe.ZAdd(context.Background(), key, redis.Z{Member: e}).Err()
	},
		func(rdb *redis.Client, key string) *redis.StringSliceCmd {
			return rdb.ZRange(context.Background(), key, 0, -1)
		}},
}

// newCollectionWriter returns a writer that adds each number to a collection. The same transaction increments a count, and
// transfers money between two accounts.
func newCollectionWriter(t *testing.T, addr string, kind collectionKind) *sequenceWriter {
	rdb, countKey := databaseAt(t, addr, 0), kind.name+":count"
	write := func(ctx context.Context, n int) error {
		_, err := rdb.TxPipelined(ctx, func(p redis.Pipeliner) error {
			p.Incr(ctx, countKey)
			amount := rand.Int64N(accountMoney)
			p.DecrBy(ctx, fmt.Sprint("account:", rand.IntN(accountCount)), amount)
			p.IncrBy(ctx, fmt.Sprint("account:", rand.IntN(accountCount)), amount)
			return kind.add(p, kind.name, fmt.Sprintf("%08d%092d", n, 0)) // long elements soon split the collection into pages
		})
		return err
	}
	read := func(ctx context.Context, addr string) (numbers []int, err error) {
		rdb := databaseAt(t, addr, 0)
		count, _ := rdb.Get(ctx, countKey).Int() // 0 if it is missing
		elements, err := kind.elements(rdb, kind.name).Result()
		if err == nil && count != len(elements) {
			err = fmt.Errorf("the collection has %d elements, but its counter is %d", len(elements), count)
		}
		for _, e := range elements {
			n, _ := strconv.Atoi(e[:8])
			numbers = append(numbers, n)
		}
		return numbers, err
	}
	return &sequenceWriter{name: kind.name, write: write, read: read}
}

// totalBalance returns the sum of all accounts.
func totalBalance(ctx context.Context, rdb *redis.Client) (sum int, err error) {
	values, err := rdb.MGet(ctx, numberedKeys("account", accountCount)...).Result()
	for _, v := range values {
		n, _ := strconv.Atoi(fmt.Sprint(v))
		sum += n
	}
	return sum, err
}
