package main

import (
	"bytes"
	"context"
	"strings"
	"sync"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/etcd/store"
	"github.com/flotilla-kv/flotilla/internal/etcd/virtual"
	"github.com/flotilla-kv/flotilla/internal/redis/redistest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/node"
)

// job is a command that runs in the background.
type job struct {
	t *testing.T
	// exitCode waits for the end of the command.
	exitCode func() int
	// interrupt acts like Ctrl-C.
	interrupt func()

	mu     sync.Mutex // mu guards output.
	output strings.Builder
}

// startJob runs a command line until it ends, or until the test does.
func (c testCluster) startJob(line string) *job {
	ended := make(chan int, 1)
	ctx, interrupt := context.WithCancel(c.t.Context())
	j := &job{t: c.t, exitCode: sync.OnceValue(func() int { return <-ended }), interrupt: interrupt}
	go func() { ended <- c.run(ctx, line, strings.NewReader(""), j) }()
	c.t.Cleanup(func() {
		j.exitCode()
		if c.t.Failed() {
			c.t.Logf("%s has printed:\n%s", line, j.printed())
		}
	})
	return j
}

func (j *job) Write(p []byte) (int, error) {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.output.Write(p)
}

func (j *job) printed() string {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.output.String()
}

// await waits until the command has printed a text.
func (j *job) await(text string) {
	j.t.Helper()
	wait.For(j.t, "the output "+text, func() bool { return strings.Contains(j.printed(), text) })
}

// startArchive returns the location of a running archive, which has its first record.
func (c testCluster) startArchive() (location string) {
	location = c.t.TempDir()
	c.startJob("backup archive --every 1s " + location)
	time.Sleep(3 * time.Second)
	return location
}

// startStandby returns a cluster that has all keys of an archive, and follows it.
func (c testCluster) startStandby(location string) (standby testCluster, follower *job) {
	standby = c.startAnother()
	follower = standby.startJob("follow --temp " + c.t.TempDir() + " " + location)
	follower.await("and follows it")
	return standby, follower
}

// TestCopiesFollowAPrimaryWithAnUnreadableKey checks that a standby and an export keep the key, which they got earlier,
// until a recovery deletes it.
func TestCopiesFollowAPrimaryWithAnUnreadableKey(t *testing.T) {
	redis := redistest.Start(t)
	withCluster(t, func(t *testing.T, c testCluster) {
		c.createAlone()
		hash := largeValuesWithPrefix("{row}a-")[0]
		c.writeLarge(hash)
		location := c.startArchive()
		standby, follower := c.startStandby(location)
		export := c.startJob("export --temp " + t.TempDir() + " " + location + " redis://" + redis.Addr)
		export.await("The export goes on until")

		c.flipInTables(rowValue(victimKey), middleOf(hash.key))
		c.expect("verify", exitFailed, "unreadable records")
		c.mustRun("put later 1")
		wait.For(t, "the next write", func() bool { return redis.Do(t, "EXISTS", "later", victimKey, hash.key) == ":3\r\n" })

		c.recoverAsAdvised()
		for _, j := range []*job{follower, export} {
			j.await("WARNING: a recovery has deleted keys in group 2")
		}
		c.mustRun("freeze")
		if code := export.exitCode(); code != exitOK || redis.Do(t, "EXISTS", "later", victimKey, hash.key) != ":1\r\n" {
			t.Errorf("the export ends with %d, want success without the deleted keys", code)
		}
		standby.mustRun("take-over --accept-loss " + location)
		standby.expectReply("1", "EXISTS", "later", victimKey, hash.key)
	})
}

// TestATakeOverWaitsForAStandbyWithAnUnreadableKey follows the advice, after which no key may be missing.
func TestATakeOverWaitsForAStandbyWithAnUnreadableKey(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.createAlone()
		location := c.startArchive()
		standby, follower := c.startStandby(location)
		standby.flipInTables(rowValue(victimKey))
		const reason = "group 2 of the standby has unreadable records"
		follower.await("WARNING: " + reason)
		c.mustRun("freeze")
		takeOver := standby.startJob("take-over " + location)
		follower.await("The follower waits, and goes on as soon as it can: " + reason)
		takeOver.await("The take-over waits for the follower")
		// The comparison that has found the damage gives up meanwhile, so it cannot notice the deletion.
		time.Sleep(30 * time.Second)
		standby.mustRun("group recover 2 --from 1 --accept-loss")
		takeOver.await("No write is lost")
		standby.expectReply(string(rowValue(victimKey)), "GET", victimKey)
	})
}

func TestAcceptLossEndsTheWaitForADamagedStandby(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.createAlone()
		location := c.startArchive()
		standby, follower := c.startStandby(location)
		standby.flipInTables(rowValue(victimKey))
		follower.await("WARNING: group 2 of the standby has unreadable records")
		c.mustRun("freeze")
		planned := standby.startJob("take-over " + location)
		planned.await("The take-over waits for the follower")
		planned.interrupt()
		planned.exitCode()
		standby.startJob("take-over --accept-loss " + location).await("The primary was frozen at")
	})
}

// leasedEtcd is a virtual etcd in which one key has a lease of 30 seconds.
type leasedEtcd struct {
	testCluster
	conn *grpc.ClientConn
}

const leaseID = 7

func (c testCluster) createLeasedEtcd() leasedEtcd {
	c.Adjust = func(i int, o *node.Options) { o.EtcdListen = c.Etcd(i) }
	c.createAlone()
	c.writeEtcd()
	conn := c.ConnWithTLS(c.Etcd(0), nil, grpc.WithAuthority(etcdName+".etcd.example"))
	_, err := pb.NewLeaseClient(conn).LeaseGrant(c.t.Context(), &pb.LeaseGrantRequest{ID: leaseID, TTL: 30})
	c.noError(err)
	_, err = pb.NewKVClient(conn).Put(c.t.Context(), &pb.PutRequest{Key: middleOf("etcd key"), Lease: leaseID})
	c.noError(err)
	// The store may have flushed the rows by now. In a later table without them, a damaged block could span their keys.
	c.writeRows()
	return leasedEtcd{c, conn}
}

// expectFailures checks that a snapshot, a renewal and a revocation fail within etcd's time limit, with the given reason.
func (e leasedEtcd) expectFailures(code codes.Code, reason string) {
	e.t.Helper()
	ctx, leases := e.t.Context(), pb.NewLeaseClient(e.conn)
	expect := func(name string, call func() error) {
		e.t.Helper()
		began := time.Now()
		s := status.Convert(call())
		hasReason := strings.Contains(s.Message(), reason) && !strings.Contains(s.Message(), "rpc error")
		if took := time.Since(began); s.Code() != code || !hasReason || took > virtual.TimeoutMax+time.Second {
			e.t.Errorf("%s: got %v after %v, want %v and %q", name, s, took, code, reason)
		}
	}
	expect("a snapshot", func() error {
		stream, err := pb.NewMaintenanceClient(e.conn).Snapshot(ctx, new(pb.SnapshotRequest), grpc.WaitForReady(true))
		e.noError(err)
		_, err = stream.Recv()
		return err
	})
	expect("a renewal", func() error {
		stream, err := leases.LeaseKeepAlive(ctx)
		e.noError(err)
		e.noError(stream.Send(&pb.LeaseKeepAliveRequest{ID: leaseID}))
		_, err = stream.Recv()
		return err
	})
	expect("a revocation", func() error {
		_, err := leases.LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: leaseID})
		return err
	})
}

// expectSlowSweeps lets the lease expire, and checks that the attempts to remove its key neither spin nor stop the group.
func (e leasedEtcd) expectSlowSweeps() {
	e.t.Helper()
	lastIndex := func() uint64 {
		report, err := e.ClusterClient(0).GetNodeReport(e.t.Context(), &flotillav1.GetNodeReportRequest{ReplicaOf: 2})
		e.noError(err)
		return report.Replica.LastIndex
	}
	before := lastIndex()
	time.Sleep(45 * time.Second)
	if entries := lastIndex() - before; entries > 45 {
		e.t.Errorf("the idle group has committed %d entries, want at most one a second", entries)
	}
	e.mustRun("put {row}new value")
}

func TestAnEtcdWithAnUnreadablePage(t *testing.T) {
	withCluster(t, func(_ *testing.T, c testCluster) {
		etcd := c.createLeasedEtcd()
		c.flipInTables(middleOf("etcd key"))
		etcd.expectFailures(codes.Unavailable, "data is damaged")
		etcd.expectSlowSweeps()
		c.expectGone(c.recoverAsAdvised(), store.Key(etcdName))
		etcd.expectFailures(codes.NotFound, "there is no virtual etcd "+etcdName)
	})
}

func TestAnEtcdThatLacksAPage(t *testing.T) {
	withCluster(t, func(_ *testing.T, c testCluster) {
		etcd := c.createLeasedEtcd()
		c.editGroup(func(_, value []byte) bool { return bytes.Contains(value, middleOf("etcd key")) })
		etcd.expectSlowSweeps()
		c.await("status", "a part is missing from 1 large value", true /* wantPresent */)
		etcd.expectFailures(codes.DataLoss, "is lost")
	})
}
