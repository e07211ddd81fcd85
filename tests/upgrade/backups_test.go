//go:build process && long

package upgrade

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/archives"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
	"github.com/flotilla-kv/flotilla/tests/internal/releases"
)

// The clusters that get a copy of the data have other numbers of shards and groups than its source.
var (
	sourceShape = cluster.Shape{Shards: 16, Groups: 3}
	copyShape   = cluster.Shape{Shards: 8, Groups: 2, Replicas: 1}
)

// usersFlagsFor returns the flags with which a cluster opens on the backups of a release.
func usersFlagsFor(r releases.Release) []string {
	if r.Level < protocol.Level8 {
		return []string{"--no-users"} // its backups do not say whether it had users
	}
	return nil
}

// TestBackups has an old release make a backup and an archive, and restores both with the current build. It then
// upgrades the cluster, adds a backup to the same location, and restores that too.
func TestBackups(t *testing.T) {
	t.Parallel()
	forEachRelease(t, func(t *testing.T, r releases.Release) {
		if r.Level < protocol.Level2 {
			t.Skip("this release has no backups")
		}
		old, dir := releasedBuild(t, r), filepath.Join(t.TempDir(), "backups")
		data := newSource(t, old)
		c := data.c
		c.withCommandsOf(old, func() { c.MustRun("backup", "create", dir) })
		data.checkRestore(dir, usersFlagsFor(r)...)

		var archive *processes.Process
		c.withCommandsOf(old, func() { archive = c.StartArchive(dir, "1s") })
		data.change()
		changedAt := time.Now()
		archives.WaitCovers(t, dir, changedAt)
		archive.Terminate(wait.Deadline)
		at := backup.TimeText(changedAt.UnixMilli())
		data.checkRestore(dir, append(usersFlagsFor(r), "--at", at)...)

		c.restartAll(syscall.SIGTERM, currentBuild(t))
		c.finishAndVerify()
		data.check()
		data.change()
		c.MustRun("backup", "create", dir)
		data.checkRestore(dir)
	})
}

// TestStandby upgrades a standby and its follow process before the primary, as docs/upgrading.md says. The standby
// must follow the old release's archive, and take over with all writes.
func TestStandby(t *testing.T) {
	t.Parallel()
	forEachRelease(t, func(t *testing.T, r releases.Release) {
		if r.Level < protocol.Level4 {
			t.Skip("this release has no standby")
		}
		old, current, dir := releasedBuild(t, r), currentBuild(t), filepath.Join(t.TempDir(), "archive")
		data := newSource(t, old)
		primary, standby := data.c, newCluster(t, []build{old}, copyShape)
		followWith := func(b build) *processes.Process {
			follow := processes.Launch(t, b.path, "follow", standby.Args("follow", dir, "--temp", t.TempDir())...)
			follow.WaitLine("follows it", wait.Deadline)
			return follow
		}
		primary.withCommandsOf(old, func() { primary.StartArchive(dir, "1s") })
		oldFollow := followWith(old)
		data.change()

		oldFollow.Terminate(wait.Deadline)
		standby.restart(0, current)
		followWith(current)
		data.change()

		primary.withCommandsOf(old, func() { primary.MustRun("freeze") })
		takeOver := append([]string{"take-over", dir, "--temp", t.TempDir()}, usersFlagsFor(r)...)
		if output := standby.MustRun(takeOver...); !strings.Contains(output, "No write is lost") {
			t.Errorf("take-over printed %q, want that no write is lost", output)
		}
		data.checkCopy(standby)
		standby.finishAndVerify()
	})
}

// TestTheLastReleaseUsesBackupsWithUsers has the last release delete old backups at a location with users, restore from
// it, and follow its archive. Neither build installs users from a location without encryption unless it is told to.
func TestTheLastReleaseUsesBackupsWithUsers(t *testing.T) {
	t.Parallel()
	old, current := releasedBuild(t, releases.Latest()), currentBuild(t)
	dir := filepath.Join(t.TempDir(), "backups")
	data := newSource(t, old)
	primary := data.c
	primary.MustRun("user", "set", "app", "on ~app:* +@all")
	primary.withCommandsOf(old, func() { primary.MustRun("backup", "create", dir) })
	primary.MustRun("backup", "create", dir)
	// The list of users must be old enough for --keep to delete it, if no record seems to refer to it.
	pieces, _ := filepath.Glob(filepath.Join(dir, "pieces", "*", "*"))
	for _, piece := range pieces {
		if err := os.Chtimes(piece, time.Time{}, time.Now().Add(-2*time.Hour)); err != nil {
			t.Fatal(err)
		}
	}
	primary.withCommandsOf(old, func() { primary.MustRun("backup", "create", dir, "--keep", "1h") })
	primary.MustRun("backup", "verify", dir, "--all")
	primary.MustRun("backup", "create", dir)

	for _, command := range []build{old, current} {
		restored := newCluster(t, []build{old}, copyShape)
		restored.withCommandsOf(command, func() {
			restored.MustRun("backup", "verify", dir, "--all")
			restore := []string{"backup", "restore", dir, "--temp", t.TempDir()}
			if command.path == current.path {
				restore = append(restore, "--no-users")
			}
			restored.MustRun(restore...)
		})
		data.checkCopy(restored)
		if users := restored.MustRun("user", "list"); strings.Contains(users, "app") {
			t.Errorf("the restore of %s has installed users without --users: %q", command.name, users)
		}
		restored.Stop(0)
	}

	primary.StartArchive(dir, "1s")
	standby := newCluster(t, []build{old}, copyShape)
	processes.Launch(t, old.path, "follow", standby.Args("follow", dir, "--temp", t.TempDir())...).WaitLine("follows it", wait.Deadline)
	data.change()
	primary.MustRun("freeze")
	standby.withCommandsOf(old, func() { standby.MustRun("take-over", dir, "--temp", t.TempDir()) })
	data.checkCopy(standby)
	standby.MustRun("take-over", dir, "--users", "--temp", t.TempDir())
	standby.MustRun("user", "get", "app")
}

// TestBackupsOfThisBuildRestoreWithTheLastRelease backs up a cluster of the current build with users. As with every
// release, the last one restores that until the upgrade is finished. Then it refuses, and leaves its cluster open.
func TestBackupsOfThisBuildRestoreWithTheLastRelease(t *testing.T) {
	t.Parallel()
	old, dir := releasedBuild(t, releases.Latest()), filepath.Join(t.TempDir(), "backups")
	source := newCluster(t, []build{old}, copyShape)
	source.restart(0, currentBuild(t))
	source.MustRun("put", "greeting", "hello")
	source.MustRun("user", "set", "app", "on ~app:* +@all")
	source.MustRun("backup", "create", dir)

	restored := newCluster(t, []build{old}, copyShape)
	restored.withCommandsOf(old, func() {
		restored.MustRun("backup", "restore", dir, "--temp", t.TempDir())
		if got := restored.MustRun("get", "greeting"); !strings.Contains(got, "hello") {
			t.Errorf("the restored cluster has %q, want hello", got)
		}
		restored.MustRun("del", "greeting")
	})

	source.finishAndVerify()
	source.MustRun("backup", "create", dir)
	restored.withCommandsOf(old, func() {
		if _, stderr, code := restored.Run("backup", "restore", dir, "--temp", t.TempDir()); code != 1 || !strings.Contains(stderr, "newer version") {
			t.Errorf("the restore printed %q and exited with %d, want a refusal of the newer feature level", stderr, code)
		}
		restored.MustRun("put", "greeting", "again")
	})
}

// TestBackupLocationsThroughAnUpgrade makes backups with the current command in a mixed cluster, whose config group is
// led by each build in turn. A node of 0.8.0 would stop at an entry that remembers a location.
func TestBackupLocationsThroughAnUpgrade(t *testing.T) {
	t.Parallel()
	old, current := releasedBuild(t, releases.Named("0.8.0")), currentBuild(t)
	c := newCluster(t, []build{old, current, current}, cluster.Shape{Shards: 8, Groups: 2})
	c.MustRun("put", "greeting", "hello")
	dir := filepath.Join(t.TempDir(), "backups")
	empty := func() {
		if err := os.RemoveAll(dir); err != nil {
			t.Fatal(err)
		}
	}
	leadConfigGroup := func(node int) {
		c.waitSuccess("group", "transfer-leader", "1", c.Nodes[node].Name)
		wait.For(t, "the transfer", func() bool { return c.Leader(1) == node })
	}
	for leader := range 2 {
		leadConfigGroup(leader)
		for _, server := range c.Servers()[:2] {
			c.MustRun("backup", "create", dir, "--server", server)
			empty()
		}
	}
	// The old node must apply all earlier entries before it can lead again.
	leadConfigGroup(0)
	c.waitHealthy()

	c.finishAndVerify()
	c.MustRun("backup", "create", dir)
	empty()
	if _, stderr, code := c.Run("backup", "create", dir); code != 1 || !strings.Contains(stderr, "--new-location") {
		t.Errorf("a backup to the emptied location printed %q and exited with %d, want a refusal", stderr, code)
	}
}

// sourceData is the data of a cluster that is backed up.
type sourceData struct {
	*testData
	// level is the feature level at which the cluster began.
	level   uint32
	changes int
}

// newSource starts a cluster of a build, and fills it with all kinds of data that the build has.
func newSource(t *testing.T, b build) *sourceData {
	t.Helper()
	c := newCluster(t, []build{b, b, b}, sourceShape)
	d := &sourceData{testData: newTestData(c, sourceShape.Shards), level: b.level}
	d.write()
	d.remember([]any{"MGET", "sold", "stock", "scripted"}, []any{"EXISTS", "added-1", "added-2", "added-3"})
	if d.level >= protocol.Level3 {
		d.remember([]any{"HPEXPIRETIME", "hash-5000", "FIELDS", 1, "member-9"}, []any{"GET", "large"})
	}
	d.change()
	return d
}

// change writes in ways that an archive must replay: within a shard, across shards, and while shards move.
func (d *sourceData) change() {
	d.c.t.Helper()
	d.changes++
	n := d.changes
	moveIDs := d.startMoves()
	d.run("MSET", "sold", n, "stock", 100-n, fmt.Sprint("added-", n), n)
	d.run("DEL", fmt.Sprint("added-", n-1))
	d.run("EVAL", "return redis.call('INCR', KEYS[1])", 1, "scripted")
	d.run("HSET", "hash-5000", "member-0", n, fmt.Sprint("added-", n), n)
	d.run("LPOP", "list-5000")
	d.run("SADD", "set-5000", fmt.Sprint("added-", n))
	d.run("ZINCRBY", "sorted-5000", 1000, "member-4321")
	d.run("XADD", "stream-5000", "*", "change", n)
	if d.level >= protocol.Level3 {
		d.run("HEXPIRE", "hash-5000", 3600*n, "FIELDS", 1, "member-9")
		d.run("SET", "large", strings.Repeat(fmt.Sprint(n), 5<<20))
		wait.NoError(d.c.t, func() error {
			_, err := d.c.etcd().Put(d.c.t.Context(), &pb.PutRequest{Key: []byte("changes"), Value: fmt.Append(nil, n)})
			return err
		})
	}
	for _, id := range moveIDs {
		d.c.WaitMove(id)
	}
	earlier := d.replies
	d.replies = nil
	for _, r := range earlier {
		d.remember(r.command)
	}
}

// checkRestore verifies a location, restores from it into a new cluster of the current build, and checks the result.
func (d *sourceData) checkRestore(dir string, flags ...string) {
	t := d.c.t
	t.Helper()
	restored := newCluster(t, []build{currentBuild(t)}, copyShape)
	restored.MustRun("backup", "verify", dir, "--all")
	restored.MustRun(append([]string{"backup", "restore", dir, "--temp", t.TempDir()}, flags...)...)
	d.checkCopy(restored)
	restored.MustVerify()
	restored.Stop(0)
}

// checkCopy checks that another cluster has the same keys, with higher versions.
func (d *sourceData) checkCopy(c *mixedCluster) {
	t := c.t
	t.Helper()
	expected := *d.testData
	expected.c = c
	expected.route = nil
	expected.checkKeys(func(got, written uint64) bool { return got > written })
	if d.level < protocol.Level3 {
		return
	}
	response, err := c.etcd().Range(t.Context(), &pb.RangeRequest{Key: []byte("changes")})
	if err != nil || len(response.Kvs) != 1 || string(response.Kvs[0].Value) != fmt.Sprint(d.changes) {
		t.Errorf("the virtual etcd returned %v and error %v, want the value %d", response, err, d.changes)
	}
}

// etcd returns a client of the virtual etcd "default".
func (c *mixedCluster) etcd() pb.KVClient {
	c.t.Helper()
	return pb.NewKVClient(c.ConnWithTLS(c.Etcd(0), nil))
}
