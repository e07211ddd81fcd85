package virtual

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/backup/repository"
	"github.com/flotilla-kv/flotilla/internal/backup/standby"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster/goredis"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/node"
)

// regions is a pair of clusters: a primary that archives to a directory (the location), and a standby with different
// numbers of shards and groups.
type regions struct {
	t                *testing.T
	primary, standby *nodetest.Cluster
	dir              string
	// key encrypts the location. A command without it cannot read the location.
	key []byte
	// hiddenDir is the directory that holds the location's files while the location is lost.
	hiddenDir string

	// mu guards output.
	mu sync.Mutex
	// output holds the lines that follow processes have printed.
	output []string
}

func inRegions(t *testing.T, nodes int, test func(*regions)) { inRegionsWith(t, nodes, "", "", test) }

// inRegionsWith is like inRegions, and takes the hashes of both clusters.
func inRegionsWith(t *testing.T, nodes int, primaryHash, standbyHash string, test func(*regions)) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		r := &regions{t: t, primary: c, standby: nodetest.NewSeparateCluster(t), dir: t.TempDir()}
		c.Adjust = func(i int, o *node.Options) { o.EtcdListen = c.Etcd(i) }
		r.primary.Bootstrap(nodes, cluster.Shape{Shards: 4, Groups: 3, Hash: primaryHash})
		r.standby.Bootstrap(nodes, cluster.Shape{Shards: 8, Groups: 2, Hash: standbyHash})
		test(r)
	})
}

func (r *regions) repo() *repository.Repository {
	repo, err := repository.Create(r.t.Context(), r.dir, repository.Options{Key: r.key})
	mustSucceed(r.t, err)
	r.t.Cleanup(func() { repo.Close() })
	return repo
}

// job is a function that runs in the background.
type job struct {
	cancel context.CancelFunc
	wait   func() error
}

func startJob(t *testing.T, run func(context.Context) error) *job {
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- run(ctx) }()
	j := &job{cancel, sync.OnceValue(func() error { return <-ended })}
	t.Cleanup(j.stop)
	return j
}

func (j *job) stop() {
	j.cancel()
	_ = j.wait()
}

// startArchive starts to archive a cluster to the location.
func (r *regions) startArchive(c *nodetest.Cluster) *job { return r.startArchiveWith(c, r.saver()) }

func (r *regions) saver() func(context.Context, *backup.Record) error {
	repo := r.repo()
	return func(ctx context.Context, record *backup.Record) error { return backup.Save(ctx, repo, record) }
}

func (r *regions) startArchiveWith(c *nodetest.Cluster, save func(context.Context, *backup.Record) error) *job {
	return r.startArchiveOf(backupNodes{c}, save)
}

func (r *regions) startArchiveOf(c backup.Cluster, save func(context.Context, *backup.Record) error) *job {
	a := &backup.Archive{Cluster: c, Repository: r.repo(), Interval: time.Second,
		OnStall: func(error, time.Duration) {}, Save: save,
		AfterSave: func(context.Context, *backup.Record) error { return nil },
	}
	j := startJob(r.t, a.Run)
	time.Sleep(time.Second)
	return j
}

func (r *regions) newFollower() *standby.Follower {
	say := func(format string, args ...any) {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.output = append(r.output, fmt.Sprintf(format, args...))
		r.t.Logf(format, args...)
	}
	return &standby.Follower{Standby: backupNodes{r.standby}, TempDir: r.t.TempDir(), Logf: say}
}

// startFollower starts a follow process, which applies the archive to the standby.
func (r *regions) startFollower() *job {
	f := r.newFollower()
	f.Repository = r.repo()
	return startJob(r.t, f.Run)
}

func (r *regions) location() backup.Location {
	return backup.Location{Name: r.dir, Options: repository.Options{Key: r.key}}
}

func (r *regions) takeOverOptions(acceptLoss bool) standby.TakeOverOptions {
	return standby.TakeOverOptions{Archive: r.location(), AcceptLoss: acceptLoss}
}

// countPrinted counts how often follow processes have printed text.
func (r *regions) countPrinted(text string) int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return strings.Count(strings.Join(r.output, "\n"), text)
}

func (r *regions) lag() time.Duration {
	closure, _ := report.ClosedStateOfCluster(r.standby.Status(), time.Now())
	return closure.Lag
}

// lagMax is the highest lag that the status of a healthy standby shows: the interval of one record, plus the age of
// the report.
const lagMax = 2500 * time.Millisecond

// waitCaughtUp waits until the standby has applied everything that was written before the call.
func (r *regions) waitCaughtUp() {
	r.t.Helper()
	began := time.Now()
	time.Sleep(lagMax)
	wait.For(r.t, "the standby has caught up", func() bool {
		return r.lag() > 0 && r.lag() < min(lagMax, time.Since(began))
	})
}

// switchOver performs a planned switchover, and checks that the standby has exactly the primary's data.
func (r *regions) switchOver() (pause time.Duration) {
	r.t.Helper()
	ctx, began := r.t.Context(), time.Now()
	mustSucceed(r.t, standby.Freeze(ctx, backupNodes{r.primary}))
	firstResult, err := r.newFollower().TakeOver(ctx, r.takeOverOptions(false /* acceptLoss */))
	mustSucceed(r.t, err)
	pause = time.Since(began)
	secondResult, err := r.newFollower().TakeOver(ctx, r.takeOverOptions(false /* acceptLoss */))
	mustSucceed(r.t, err)
	if !firstResult.SawFreeze || secondResult.SawFreeze {
		r.t.Errorf("the first take-over saw the freeze: %v, and the second: %v; want only the first", firstResult.SawFreeze, secondResult.SawFreeze)
	}
	// Let the old archive exit, so that it does not freeze the primary again.
	time.Sleep(5 * time.Second)
	mustSucceed(r.t, standby.Thaw(ctx, backupNodes{r.primary}, standby.ThawOptions{AcceptLoss: true}))
	lastRecord := firstResult.Last
	if want, got := dumpAll(r.t, r.primary), dumpAll(r.t, r.standby); !lastRecord.Frozen || !maps.Equal(want, got) {
		r.t.Errorf("the last record shows a freeze: %v; want that, and equal keys. The standby has\n%.60v\nand the primary had\n%.60v", lastRecord.Frozen, got, want)
	}
	return pause
}

// dumpAll returns the expiry and value of every key in database 0.
func dumpAll(t *testing.T, c *nodetest.Cluster) map[string]string {
	t.Helper()
	ctx, redis, all := t.Context(), goredis.DialNode(t, c.Cluster.Cluster, 0), make(map[string]string)
	keys, err := redis.Keys(ctx, "*").Result()
	mustSucceed(t, err)
	for _, key := range keys {
		dump, err := redis.Dump(ctx, key).Result()
		mustSucceed(t, err)
		all[key] = fmt.Sprintf("%v %q", redis.PExpireTime(ctx, key).Val(), dump)
	}
	return all
}

func mustRunCommand(t *testing.T, kv *client.Client, name string, args ...any) {
	t.Helper()
	_, err := kv.Do(t.Context(), name, args...)
	mustSucceed(t, err)
}

// putLargeHash stores a hash that is large enough to be stored in several parts (pages).
func putLargeHash(t *testing.T, kv *client.Client, key string) {
	args := []any{key}
	for i := range 300 {
		args = append(args, i, strings.Repeat("v", 100))
	}
	mustRunCommand(t, kv, "HSET", args...)
}

const bankAccounts = 8

// bank moves money between accounts in several groups, and counts the transfers.
type bank struct {
	*job
	// ackTimes holds the time of each transfer. Read it only after the job has ended.
	ackTimes []time.Time
}

func startBank(t *testing.T, c *nodetest.Cluster) *bank {
	b, kv := new(bank), c.Client()
	b.job = startJob(t, func(ctx context.Context) error {
		for n := 0; ctx.Err() == nil; n++ {
			from, to := fmt.Sprint("account", n%bankAccounts), fmt.Sprint("account", (3*n+1)%bankAccounts)
			ops := []client.Op{client.IncrOp(from, -int64(n)), client.IncrOp(to, int64(n)),
				client.IncrOp("transfers", 1)}
			if _, err := kv.Txn().Then(ops...).Commit(ctx); err != nil {
				return err
			}
			b.ackTimes = append(b.ackTimes, time.Now())
			time.Sleep(50 * time.Millisecond)
		}
		return nil
	})
	return b
}

// audit checks that no transfer was partially applied, and returns the number of transfers.
func audit(t *testing.T, c *nodetest.Cluster) (transfers int) {
	t.Helper()
	number := func(key string) int {
		item, _ := c.Client().Get(t.Context(), key)
		n, _ := strconv.Atoi(string(item.Value))
		return n
	}
	sum := 0
	for i := range bankAccounts {
		sum += number(fmt.Sprint("account", i))
	}
	if sum != 0 {
		t.Errorf("the accounts have %d together, want 0", sum)
	}
	return number("transfers")
}

// TestAPlannedSwitchLosesNothing checks that a planned switchover loses nothing, after keys were deleted and cleared,
// a shard moved, and transactions ran.
func TestAPlannedSwitchLosesNothing(t *testing.T) { checkPlannedSwitch(t, "", "") }

func TestAPlannedSwitchChangesTheHash(t *testing.T) {
	t.Parallel()
	t.Run("to slots", func(t *testing.T) { checkPlannedSwitch(t, "xxhash", "slots") })
	t.Run("to xxhash", func(t *testing.T) { checkPlannedSwitch(t, "slots", "xxhash") })
}

func checkPlannedSwitch(t *testing.T, primaryHash, standbyHash string) {
	inRegionsWith(t, 1 /* nodes */, primaryHash, standbyHash, func(r *regions) {
		t, kv := r.t, r.primary.Client()
		for _, key := range []string{"changed", "deleted", "cleared:hash", "kept"} {
			putLargeHash(t, kv, key)
		}
		archive := r.startArchive(r.primary)
		follower, transfers := r.startFollower(), startBank(t, r.primary)
		r.waitCaughtUp()
		oldItem, err := kv.Get(t.Context(), "transfers")
		mustSucceed(t, err)
		_, err = kv.Clear(t.Context(), client.Prefix("cleared:"))
		mustSucceed(t, err)
		r.waitCaughtUp()
		mustRunCommand(t, kv, "DEL", "deleted")
		r.primary.WaitMove(r.primary.MoveShardOf("changed").GetId())
		mustRunCommand(t, kv, "HSET", "changed", 7, "other")
		mustRunCommand(t, kv, "SET", "expires", "v", "EX", 3600)
		if lag := r.standby.Metric(0, "flotilla_source_lag_seconds"); lag <= 0 || lag > lagMax.Seconds() {
			t.Errorf("the metric shows a lag of %v s, want more than 0 and at most %v", lag, lagMax)
		}
		if _, err := connTo(r.standby, 0).do("GET", "transfers"); err == nil ||
			!strings.Contains(err.Error(), "standby") {
			t.Errorf("a read at the standby returned %v, want an error that says \"standby\"", err)
		}
		transfers.stop()
		if pause := r.switchOver(); pause > 3*time.Second {
			t.Errorf("the switchover took %v, want at most 3 s", pause)
		}
		if item, _ := r.standby.Client().Get(t.Context(), "transfers"); item.Version < oldItem.Version+1<<30 {
			t.Errorf("version %d may be confused with those of the primary, such as %d", item.Version, oldItem.Version)
		}
		mustSucceed(t, follower.wait())
		if err := archive.wait(); !errors.Is(err, backup.ErrOtherCluster) {
			t.Errorf("the archive of the old primary ended with %v, want ErrOtherCluster", err)
		}
		if n := r.countPrinted("WARNING") + r.countPrinted("waits") + r.countPrinted("No follower"); n > 0 {
			t.Errorf("the follow process has printed %d warnings or delays, want none", n)
		}
	})
}

// TestATakeOverAfterALossHasWholeTransactions checks that a take-over has no partial transactions. The links are slow,
// so the archive's records catch transactions in flight.
func TestATakeOverAfterALossHasWholeTransactions(t *testing.T) {
	inRegions(t, 3 /* nodes */, func(r *regions) { loseThePrimary(r, followerSurvives, 0 /* extraWait */) })
}

// loss selects what is lost along with the primary.
type loss int

const (
	followerSurvives loss = iota
	followerIsLost
	locationIsLost
)

// loseThePrimary stops the primary's archive under load, as if its region were lost, and checks the take-over that
// follows. extraWait shifts the time of the loss.
func loseThePrimary(r *regions, lostParts loss, extraWait time.Duration) {
	t := r.t
	r.primary.SetDelay(30 * time.Millisecond)
	archive := r.startArchive(r.primary)
	time.Sleep(2 * time.Second)
	follower, transfers := r.startFollower(), startBank(t, r.primary)
	r.waitCaughtUp()
	if lostParts == followerIsLost {
		follower.stop()
	}
	// Each transaction increments a pair of keys. The pairs start at staggered times, so that some transaction is at
	// each step at any time.
	const pairs = 12
	kv := r.primary.Client()
	for i := range pairs {
		time.Sleep(37 * time.Millisecond)
		ops := []client.Op{client.IncrOp(fmt.Sprint("left", i), 1), client.IncrOp(fmt.Sprint("right", i), 1)}
		startJob(t, func(ctx context.Context) (err error) {
			for err == nil {
				_, err = kv.Txn().Then(ops...).Commit(ctx)
			}
			return err
		})
	}
	time.Sleep(2*time.Second + extraWait)
	lostAt := time.Now()
	archive.stop()
	transfers.stop()
	if lostParts == locationIsLost {
		r.loseLocation()
	}
	result, err := r.newFollower().TakeOver(t.Context(), r.takeOverOptions(true /* acceptLoss */))
	mustSucceed(t, err)
	lastRecord := result.Last
	limits := map[loss]time.Duration{followerSurvives: time.Second, locationIsLost: 5 * time.Second, followerIsLost: time.Minute}
	if took := time.Since(lostAt); took > limits[lostParts] {
		t.Errorf("the take-over took %v, want at most %v", took, limits[lostParts])
	}
	if lastRecord.Frozen || lostAt.Sub(lastRecord.Time()) > 2*time.Second {
		t.Errorf("the last record is %v old; frozen: %v; want at most 2 s, and not frozen", lostAt.Sub(lastRecord.Time()), lastRecord.Frozen)
	}
	standby := r.standby.Client()
	for i := range pairs {
		left, _ := standby.Get(t.Context(), fmt.Sprint("left", i))
		right, _ := standby.Get(t.Context(), fmt.Sprint("right", i))
		if string(left.Value) != string(right.Value) {
			t.Errorf("pair %d has the values %q and %q, want equal ones", i, left.Value, right.Value)
		}
	}
	if n := audit(t, r.standby); n < len(transfers.ackTimes) && transfers.ackTimes[n].Before(lastRecord.Time()) {
		t.Errorf("transfer %d is lost, although it was acknowledged before the last record at %v", n+1, lastRecord.Time())
	}
}

// TestARenewedKeySurvivesAStoppedArchive renews a key's TTL while the archive is stopped. The renewal does not rewrite
// the pages that hold the key's fields, so they would be lost if the key expired at the standby.
func TestARenewedKeySurvivesAStoppedArchive(t *testing.T) {
	inRegions(t, 1 /* nodes */, func(r *regions) {
		t, kv := r.t, r.primary.Client()
		putLargeHash(t, kv, "session")
		mustRunCommand(t, kv, "EXPIRE", "session", 6)
		archive := r.startArchive(r.primary)
		r.startFollower()
		r.waitCaughtUp()
		archive.stop()
		mustRunCommand(t, kv, "EXPIRE", "session", 3600)
		time.Sleep(15 * time.Second)
		if lag := r.lag(); lag < 15*time.Second {
			t.Errorf("status shows a lag of %v, want at least 15 s", lag)
		}
		r.startArchive(r.primary)
		r.switchOver()
		if n := r.countPrinted("follows it") + r.countPrinted("WARNING"); n != 1 {
			t.Errorf("the follower has started a copy or repaired the standby %d times, want once", n)
		}
	})
}

// TestAFollowerRepairsItsStandby checks that the follow process removes a stray key from the standby. It also checks
// that a second follow process stops the first.
func TestAFollowerRepairsItsStandby(t *testing.T) {
	inRegions(t, 1 /* nodes */, func(r *regions) {
		t, ctx := r.t, r.t.Context()
		r.startArchive(r.primary)
		first := r.startFollower()
		r.waitCaughtUp()
		r.startFollower()
		r.waitCaughtUp()
		if err := first.wait(); err == nil || !strings.Contains(err.Error(), "another process") {
			t.Errorf("the first follow process ended with %v, want an error that names another process", err)
		}

		m := r.standby.Map()
		shard, group := r.standby.Locate("stray")
		closure, err := backup.FirstClosedState(ctx, backupNodes{r.standby})
		mustSucceed(t, err)
		q := &flotillav1.LoadRequest{ClusterId: m.GetClusterId(), Group: group, Shard: uint32(shard),
			Backup:  closure.GetName(),
			Changes: true, Round: closure.GetRound() + 2, Records: []*flotillav1.LoadRecord{{Name: []byte("stray")}}}
		time.Sleep(3 * time.Second) // until the follow process has a higher fencing token (Round) than this load
		response, err := flotillav1.NewBackupClient(r.standby.Conn(0)).Load(ctx, q)
		if err != nil || response.GetCode() != flotillav1.Code_OK {
			t.Fatalf("loading the stray key returned %v (error %v), want OK", response, err)
		}
		wait.For(t, "the follower has found the key", func() bool { return r.countPrinted("differs from the archive") == 1 })
		r.switchOver()
	})
}

// TestATakeOverWaitsForTheFreeze checks that a planned take-over does not accept a record from an earlier freeze.
func TestATakeOverWaitsForTheFreeze(t *testing.T) {
	inRegions(t, 1 /* nodes */, func(r *regions) {
		t, ctx := r.t, r.t.Context()
		if _, err := r.newFollower().TakeOver(ctx, r.takeOverOptions(true /* acceptLoss */)); err == nil || !strings.Contains(err.Error(), "not a standby") {
			t.Errorf("a take-over by a cluster that has not followed returned %v, want \"not a standby\"", err)
		}
		archive := r.startArchive(r.primary)
		follower := r.startFollower()
		mustSucceed(t, standby.Freeze(ctx, backupNodes{r.primary}))
		r.waitCaughtUp()
		archive.stop()
		follower.stop()
		mustSucceed(t, standby.Thaw(ctx, backupNodes{r.primary}, standby.ThawOptions{}))
		mustRunCommand(t, r.primary.Client(), "SET", "later", "v")
		if _, err := r.newFollower().TakeOver(ctx, r.takeOverOptions(false /* acceptLoss */)); !errors.Is(err, standby.ErrNotFrozen) {
			t.Errorf("a take-over from a primary that still serves returned %v, want ErrNotFrozen", err)
		}
		r.startArchive(r.primary)
		r.switchOver()
	})
}
