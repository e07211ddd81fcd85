package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/backupcmd"
	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/backup/repository"
	"github.com/flotilla-kv/flotilla/internal/etcd/store"
	"github.com/flotilla-kv/flotilla/internal/etcd/virtual"
	"github.com/flotilla-kv/flotilla/internal/ops/admin"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
)

// createWithBackup starts the cluster with one node and one key, and returns a location with a backup of it.
func (c testCluster) createWithBackup() (dir string) {
	c.Bootstrap(1, smallShape)
	dir = c.t.TempDir()
	c.mustRun("put old 1", "backup create "+dir)
	return dir
}

// runArchive runs an archive for long enough to save a few records, and returns its output.
func (c testCluster) runArchive(dir string) string {
	ctx, cancel := context.WithTimeout(c.t.Context(), 15*time.Second)
	defer cancel()
	var out strings.Builder
	c.run(ctx, "backup archive --every 1s "+dir, nil, &backupcmd.LockedWriter{Out: &out})
	return out.String()
}

// eachFile calls visit for the files that match a pattern. There must be at least one.
func eachFile(t *testing.T, pattern string, visit func(path string) error) {
	t.Helper()
	paths, err := filepath.Glob(pattern)
	for _, path := range paths {
		err = errors.Join(err, visit(path))
	}
	if err != nil || len(paths) == 0 {
		t.Fatalf("%d files match %s: %v", len(paths), pattern, err)
	}
}

func TestVerifyAllNoticesMissingRecords(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		dir := c.createWithBackup()
		c.runArchive(dir)
		c.mustRun("backup verify --all " + dir)
		eachFile(t, dir+"/records/2*", os.Remove)
		c.expect("backup verify --all "+dir, exitFailed, "cannot be restored")
		eachFile(t, dir+"/records/*", os.Remove)
		c.expect("backup verify --all "+dir, exitFailed, "no backup")
	})
}

func TestTheWrongClusterDoesNotTakeALocationOver(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		dir := c.createWithBackup()
		takeOver := "backup create --take-over " + dir
		other := c.startAnother()
		other.expect(takeOver, exitFailed, "has no keys")
		if _, err := backup.CloseForRestore(t.Context(), "interrupted", other.nodes()); err != nil {
			t.Fatal(err)
		}
		other.expect(takeOver+" --accept-loss", exitFailed, "nothing was changed: this cluster cannot be backed up")
		c.mustRun("backup create " + dir)

		other.expect("backup abandon mistyped", exitFailed, "interrupted")
		other.mustRun("backup abandon interrupted", "backup restore "+dir, takeOver, takeOver)
		c.expect("backup create --keep 1s "+dir, exitFailed, "another cluster")
		c.mustRun("freeze")
		c.expect(takeOver, exitFailed, "is frozen")
		c.mustRun(takeOver + " --accept-loss")
	})
}

func TestAFrozenPrimaryGetsItsLocationBack(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		dir := c.createWithBackup()
		c.mustRun("freeze")
		repo, err := repository.Open(t.Context(), dir, repository.Options{})
		if err != nil {
			t.Fatal(err)
		}
		defer repo.Close()
		if err := backup.EnsureOwner(t.Context(), repo, "abandoned standby", true /* takeOver */); err != nil {
			t.Fatal(err)
		}
		c.mustRun("backup create --take-over " + dir)
	})
}

func TestABackupWithLostShardsIsRefused(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Bootstrap(5, cluster.Shape{Shards: 4, Groups: 2})
		c.SetSetting("balancing", "off")
		group, nodes := c.groupToLose()
		shard, owner := uint64(0), group
		for i := 0; owner == group; i++ {
			shard, owner = c.Locate(fmt.Sprint(i))
		}
		c.Stop(nodes[2])
		c.mustRun(fmt.Sprint("shard move ", shard, group), "move wait")
		c.Kill(nodes[0])
		c.Kill(nodes[1])
		c.Start(nodes[2])
		time.Sleep(20 * time.Second)
		c.mustRun("group recover --all --accept-loss --wait")
		time.Sleep(20 * time.Second)
		for _, i := range c.RunningNodes() {
			c.expect("status --check --server "+c.GRPC(i), exitFailed, "are lost")
		}
		dir := t.TempDir()
		c.expect("backup create "+dir, exitFailed, "could not be restored")
		if printed := c.runArchive(dir); !strings.Contains(printed, "cannot be restored") {
			t.Errorf("got %q from the archive, want a warning about lost shards", printed)
		}
		expectNothingOutdated(t, dir)
		c.expect("status --check", exitFailed, fmt.Sprintf("run it with --group %d, or with --all", group))
		c.expect("shard remake --all --dry-run", exitOK, fmt.Sprintf("shard %d would be recreated", shard))
		c.expect(fmt.Sprint("shard remake ", shard), exitOK, "if a node comes back with the shard's old keys, it deletes them")
		time.Sleep(10 * time.Second)
		c.mustRun("backup create "+dir, "backup verify "+dir)
	})
}

// expectNothingOutdated checks that the records at a location would not make --keep delete an older backup.
func expectNothingOutdated(t *testing.T, dir string) {
	t.Helper()
	repo, err := repository.Open(t.Context(), dir, repository.Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer repo.Close()
	records, err := backup.LoadRecords(t.Context(), repo)
	if err != nil || len(records) == 0 {
		t.Fatalf("got %d records, %v; want at least one", len(records), err)
	}
	older := &backup.Record{Cut: 1, Groups: []backup.Group{{ID: 2, State: repository.Stream{Bytes: 1}}}}
	if len(backup.OutdatedRecords(append(records, older), time.Now().UnixMilli())) > 0 {
		t.Error("--keep would delete the last backup that can be restored")
	}
}

// A share that is not mounted looks like an empty or missing directory.
func TestALocationThatHasBecomeEmptyIsRefused(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Bootstrap(3, smallShape)
		mountPoint := t.TempDir()
		nightly, archived := filepath.Join(mountPoint, "nightly"), filepath.Join(mountPoint, "archived")
		c.mustRun("put old 1", "backup create "+nightly)
		c.runArchive(archived)
		c.noError(os.RemoveAll(nightly), os.RemoveAll(archived), os.Mkdir(nightly, 0o700))
		c.Kill(0)
		for _, dest := range []string{nightly, archived, "file://" + nightly + "/"} {
			c.expect("backup create "+dest, exitFailed, "--new-location")
			c.expect("backup archive "+dest, exitFailed, "--new-location")
		}
		// Both calls fail if the commands have left anything.
		c.noError(os.Remove(nightly), os.Remove(mountPoint))

		c.mustRun("backup create "+t.TempDir(), "backup create --new-location "+nightly, "backup create "+nightly)
		if out := c.runArchive("--new-location " + archived); !strings.Contains(out, "The archive begins") {
			t.Errorf("the archive says %q, want that it begins", out)
		}
		eachFile(t, filepath.Join(nightly, "records", "*"), os.Remove)
		c.expect("backup create "+nightly, exitFailed, "--new-location")
	})
}

func TestALocationIsNewUntilItHasABackup(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Bootstrap(1, smallShape)
		c.mustRun("put large " + strings.Repeat("x", 100_000))
		dir := t.TempDir()
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
		defer cancel()
		if code := c.run(ctx, "backup create --rate 1 "+dir, nil, io.Discard); code == exitOK {
			t.Fatal("the backup was not interrupted")
		}
		c.mustRun("backup create " + dir)
	})
}

func TestRestoringAPrefixThatTheBackupLacks(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		restore := "backup restore " + c.createWithBackup()
		c.expect(restore+" --prefix typo", exitOK, "has no keys")
		c.mustRun("put new 2", "put old 2", restore+" --database 3")
		c.expect(restore+" --prefix new", exitFailed, "is not in this backup")
		c.expect(restore+" --prefix old", exitFailed, "make a new backup")
	})
}

func TestEachRestoreGivesHigherRevisions(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Bootstrap(1, smallShape)
		first, second := t.TempDir(), t.TempDir()
		c.mustRun("etcd create a", "backup create "+first)
		lastRevision := int64(store.RestoreIncrement)
		restore := func(target testCluster, args string) {
			t.Helper()
			time.Sleep(time.Second)
			target.mustRun("backup restore " + args)
			info, err := virtual.Etcd{Cluster: target.Client(), Name: "a"}.Describe(t.Context())
			if err != nil || info.Revision <= lastRevision || info.Compacted != info.Revision {
				t.Fatalf("restore %s: %+v, %v; want a revision above %d", args, info, err, lastRevision)
			}
			lastRevision = info.Revision + 50_000 // Clients may write this many times before the next restore.
		}
		other := c.startAnother()
		restore(other, first)
		other.mustRun("backup create " + second)
		prefixFlag := " --prefix " + store.Key("a")
		for _, args := range []string{first, second, first + prefixFlag, first + prefixFlag + " --bump-revision 20000000000"} {
			other.mustRun("etcd delete a")
			restore(other, args)
		}
		c.expect("backup restore "+first+prefixFlag, exitFailed, "differs")
		other.mustRun("backup create --take-over " + first) // A cluster that has only virtual etcds is not empty.
	})
}

// withBackup calls the function use with the last backup at a location, and with connections to the cluster.
func (c testCluster) withBackup(dir string, use func(*backup.RebuiltCluster, backup.Cluster) error) error {
	ctx, point := c.t.Context(), backupcmd.RestorePoint{TempDir: c.t.TempDir()}
	repo, err := repository.Open(ctx, dir, repository.Options{})
	if err != nil {
		c.t.Fatal(err)
	}
	defer repo.Close()
	name, p, err := point.Find(ctx, repo, io.Discard)
	if err != nil {
		c.t.Fatal(err)
	}
	return point.Rebuild(ctx, repo, name, p, io.Discard, func(b *backup.RebuiltCluster) error { return use(b, c.nodes()) })
}

// nodes returns connections to the cluster, which are closed when the test ends.
func (c testCluster) nodes() *admin.Nodes {
	operator := &admin.Client{Server: strings.Join(c.Servers(), ","), Dial: c.dial}
	nodes, err := operator.ConnectNodes()
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(nodes.Close)
	return nodes
}

// hookedCluster passes each request to afterCall once its call has returned.
type hookedCluster struct {
	backup.Cluster
	grpc.ClientConnInterface
	afterCall func(request any)
}

func (w hookedCluster) Conn(addr string) (_ grpc.ClientConnInterface, err error) {
	w.ClientConnInterface, err = w.Cluster.Conn(addr)
	return w, err
}

func (w hookedCluster) Invoke(ctx context.Context, method string, request, reply any, o ...grpc.CallOption) error {
	defer w.afterCall(request)
	return w.ClientConnInterface.Invoke(ctx, method, request, reply, o...)
}

// interruptRestore begins to restore the backup in dir, and cancels that after the first records.
func (c testCluster) interruptRestore(dir string) {
	c.t.Helper()
	ctx, cancel := context.WithCancel(c.t.Context())
	defer cancel()
	interrupt := func(request any) {
		if q, ok := request.(*flotillav1.LoadRequest); ok && len(q.Records) > 0 {
			cancel()
		}
	}
	if c.withBackup(dir, func(b *backup.RebuiltCluster, target backup.Cluster) error {
		_, err := b.Load(ctx, hookedCluster{Cluster: target, afterCall: interrupt}, nil)
		return err
	}) == nil {
		c.t.Fatal("the restore was not interrupted")
	}
}

// TestARestoreOfEtcdsIsResumed checks that a restore can resume although its first attempt wrote the etcd with a
// different revision.
func TestARestoreOfEtcdsIsResumed(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Bootstrap(1, smallShape)
		dir, other := t.TempDir(), c.startAnother()
		c.mustRun("etcd create a", "backup create "+dir)
		other.interruptRestore(dir)
		other.mustRun("backup restore "+dir, "etcd list a")
	})
}

func TestARestoreThatIsAbandonedAtItsEndFails(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		dir, other := c.createWithBackup(), c.startAnother()
		if other.withBackup(dir, func(b *backup.RebuiltCluster, target backup.Cluster) error {
			var checksumRequests atomic.Int64
			abandon := func(request any) { // A restore requests two checksums of each shard, the second after writing it.
				if _, ok := request.(*flotillav1.SumRequest); ok && int(checksumRequests.Add(1)) == 2*smallShape.Shards {
					other.run(t.Context(), "backup abandon "+b.Name, nil, io.Discard)
				}
			}
			_, err := b.Load(t.Context(), hookedCluster{Cluster: target, afterCall: abandon}, nil)
			return err
		}) == nil {
			t.Fatal("the restore reports success, but its keys are deleted")
		}
		other.mustRun("backup restore "+dir, "get old")
	})
}
