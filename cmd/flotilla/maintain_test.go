package main

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	v1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/goal"
	"github.com/flotilla-kv/flotilla/internal/network/tlsfiles"
	"github.com/flotilla-kv/flotilla/internal/ops/admin"
	"github.com/flotilla-kv/flotilla/internal/protocol/orders"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/tlstest"
	"github.com/flotilla-kv/flotilla/node"
)

func TestUsageOfMaintenance(t *testing.T) {
	for args, want := range map[string]string{
		"--for 1h": "missing NODE", "n1": "want either --for", "n1 --for 1h --end": "want either --for", "n1 --end=false": "want either --for",
		"n1 --for 0": "want 1s to 168h", "n1 --for -2h": "want 1s to 168h", "n1 --for 5ms": "want 1s to 168h", "n1 --for 200h": "want 1s to 168h",
		"n1 --for 2": "such as", "n1 --for soon": "such as", "n1 --for 9999999999h": "such as",
	} {
		if code, _, stderr := runCommand(t, strings.Fields("node maintain "+args)...); code != exitUsage || !strings.Contains(stderr, want) {
			t.Errorf("%s: exit %d, %q; want %q", args, code, stderr, want)
		}
	}
}

func TestMaintenanceOutlastsReplaceAfter(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Bootstrap(4, cluster.Shape{Shards: 4, Groups: 4})
		c.mustRun("settings set replace-after 10s", "move wait --balanced")
		i := c.Leader(1)
		id, before := c.ID(i), c.Map()
		order, explain := fmt.Sprint("node maintain ", id), fmt.Sprint("explain node ", id)
		c.expect(order+" --for 2h --dry-run", exitOK, "0 replicas and 2 leaders would move")
		c.expect(order+" --for 2h --wait", exitOK, "one more failure can stop groups 1")
		c.expect(explain, exitOK, "it leads these groups: none")
		c.expect("status --check --wait 10s", exitOK, "")
		c.Stop(i)
		c.mustRun("put k v")
		time.Sleep(30 * time.Second)
		c.expect("status --check", exitFailed, "is down, and in maintenance until")
		c.expect("status", exitOK, ") is in maintenance until")
		c.expect("node list -o json", exitOK, `"maintenance_until": "2`)
		c.expect(explain, exitOK, "it is not replaced")
		if c.pageState().Nodes[id].MaintenanceUntil == 0 {
			t.Error("the page lacks the maintenance")
		}
		c.Start(i)
		c.mustRun("status --check --wait 1m", order+" --end", order+" --end", "move wait --balanced")
		if after := c.Map(); fmt.Sprint(after.Groups, after.Shards) != fmt.Sprint(before.Groups, before.Shards) {
			t.Fatalf("the map went from %v to %v", before, after)
		}

		time.Sleep(30 * time.Second) // A group keeps its leader for this long after a transfer.
		c.expect(order+" --for 25s --wait -o json", exitOK, `"until": "2`)
		c.Stop(i)
		time.Sleep(18 * time.Second)
		c.expect(explain, exitOK, "it has replicas of these groups: 1 ")
		c.mustRun("move wait --balanced")
		c.expect("events --limit 200", exitOK, "its time is up; the node is still down")
		c.expect(explain, exitOK, "it has replicas of these groups: none")
	})
}

func TestConcurrentMaintenanceKeepsAMajority(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Bootstrap(3, smallShape)
		c.mustRun("move wait --balanced")
		var scripts sync.WaitGroup
		codes := make([]int, 2)
		for i := range codes {
			scripts.Go(func() {
				codes[i] = c.run(t.Context(), fmt.Sprintf("node maintain %d --for 1h --wait --server %s", c.ID(i), c.GRPC(i)), nil, io.Discard)
			})
		}
		scripts.Wait()
		winner, loser := slices.Index(codes, exitOK), slices.Index(codes, exitFailed)
		if winner < 0 || loser < 0 {
			t.Fatalf("the exit codes are %v, want one success and one refusal", codes)
		}
		c.expect(fmt.Sprint("node can-stop ", c.ID(loser)), exitFailed, "is in maintenance")
		for i := range c.Nodes {
			c.Stop(i)
		}
		for i := range c.Nodes {
			c.Start(i)
		}
		c.mustRun("status --check --wait 1m")
		c.expect(fmt.Sprint("node maintain --for 1h ", c.ID(loser)), exitFailed, "is in maintenance until")
		c.mustRun(fmt.Sprint("node maintain --end ", c.ID(winner)), "move wait --balanced", fmt.Sprint("node maintain --for 1h --wait ", c.ID(loser)))
	})
}

func TestMaintenanceWaitsForAnElection(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Bootstrap(5, cluster.Shape{Shards: 4, Groups: 2, Replicas: 5})
		c.mustRun("move wait --balanced")
		coordinator, lost := c.Leader(1), c.Leader(2)
		if lost == coordinator {
			lost = c.Leader(3)
		}
		order := fmt.Sprintf("node maintain --for 1h --server %s ", c.GRPC(coordinator))
		third := slices.IndexFunc(c.RunningNodes(), func(i int) bool { return i != coordinator && i != lost })
		accepted, refused := fmt.Sprint(order, c.ID(coordinator)), fmt.Sprint(order, c.ID(third))
		for _, n := range c.Nodes {
			c.Net.Cut(c.Nodes[lost].Host, n.Host)
		}
		// Only a dry run is sent at once. Otherwise the command first gets a status, which outlasts this election.
		c.mustRun(accepted + " --dry-run")
		c.expect(accepted, exitOK, "is in maintenance for 1h")
		c.expect(refused, exitFailed, "would have no majority")
	})
}

func TestMaintenanceNeedsTheRightToChange(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		ca := tlstest.NewCA(t, "ca")
		write := func(pair tlstest.Pair) tlstest.Files {
			files := tlstest.FilesIn(t.TempDir())
			files.Write(t, pair, ca)
			return files
		}
		c.TLS = &tls.Config{RootCAs: ca.Pool(), Certificates: []tls.Certificate{ca.User(t, "admin").TLS(t)}}
		c.Adjust = func(i int, o *node.Options) { o.TLS = tlsfiles.Paths(write(ca.Node(t, c.Nodes[i].Host))) }
		c.Bootstrap(3, smallShape)
		viewer := c
		c.flags = strings.Join(tlsArgs(write(ca.User(t, "admin"))), " ")
		viewer.flags = strings.Join(tlsArgs(write(ca.User(t, "viewer"))), " ")
		c.mustRun("user set admin on ~* +@all", "user set viewer on +flotilla|status", "access enforce", "move wait --balanced")
		wantDenied := func(order string) {
			for _, server := range c.Servers() {
				viewer.expect(order+" --server "+server, exitFailed, "flotilla|change")
			}
		}
		wantDenied("node maintain 2 --for 1h")
		viewer.mustRun("node maintain 2 --for 1h --dry-run", "node can-stop 1 --wait 10s")
		c.mustRun("node maintain 2 --for 1h --wait")
		wantDenied("node maintain 2 --end")
		viewer.expect("node can-stop 1", exitFailed, "is in maintenance")
	})
}

func TestMaintenanceDoesNotBeginIfItsWaitMustFail(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		secured := c.bootstrapWithTLS(3)
		c.flags = secured.flagsFor(t, secured.ca.Client(t))
		c.mustRun("move wait --balanced")
		tlstest.Replace(t, secured.files[2].Key, []byte("no key"))
		c.await("status", "could not restart", true /* wantPresent */)
		// Without n1, the majority would depend on n3.
		for _, name := range []string{"n3", "n1"} {
			c.expect("node maintain "+name+" --for 1h --wait", exitFailed, "(n3): it could not restart")
			c.expect("node maintain "+name+" --end --wait", exitOK, "was not in maintenance")
		}
		// If the problem appears after the order, the wait must not last until the maintenance ends.
		c.mustRun("node maintain n3 --for 1h")
		ctx, cancel := context.WithTimeout(t.Context(), 2*goal.Patience)
		defer cancel()
		g := &cli.Globals{Cluster: admin.Client{Server: c.GRPC(0), Dial: c.dial, TLS: tlsfiles.Paths(secured.files[0])}}
		err := cli.AwaitGoal(ctx, g, goal.ReadyToStop(c.ID(2)), io.Discard)
		if err == nil || !strings.Contains(err.Error(), "cannot be reached now") {
			t.Errorf("the wait has ended with %v, want that it gives up", err)
		}
	})
}

func TestALateOrderBringsNoMaintenanceBack(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Bootstrap(3, smallShape)
		c.mustRun("move wait --balanced")
		order := &v1.ChangeClusterRequest_MaintainNode{MaintainNode: &v1.MaintainNode{Node: 2, ForMs: 3_600_000}}
		var lastAttempt context.Context
		send := func(ctx context.Context) (*v1.ChangeClusterResponse, error) {
			lastAttempt = ctx
			return c.ClusterClient(1).ChangeCluster(ctx, &v1.ChangeClusterRequest{Change: order})
		}
		_, err := orders.Send(t.Context(), orders.New(), send)
		c.noError(err)
		c.mustRun("node maintain 2 --end")
		_, err = send(lastAttempt)
		c.noError(err)
		c.expect("node can-stop 1 --wait 10s", exitOK, "can stop")
	})
}

func TestCommandsDescribeAMaintenance(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Bootstrap(3, cluster.Shape{Shards: 4, Groups: 3})
		c.mustRun("move wait --balanced")
		time.Sleep(30 * time.Second) // A group keeps its leader for this long after a transfer.
		group := uint64(2)
		if c.Leader(group) == c.Leader(1) {
			group++
		}
		order := fmt.Sprint("node maintain ", c.ID(c.Leader(group)))
		dayIn := func(d time.Duration) string { return time.Now().Add(d).UTC().Format(time.DateOnly) }
		c.expect(order+" --end", exitOK, "was not in maintenance")
		c.expect(order+" --for 72h --wait", exitOK, "the maintenance ends at "+dayIn(72*time.Hour))
		c.expect(order+" --for 24h", exitOK, "replaces its maintenance until "+dayIn(72*time.Hour))
		c.expect("node list", exitOK, dayIn(24*time.Hour))
		c.expect(order+" --end", exitOK, "would have lasted until "+dayIn(24*time.Hour))
		time.Sleep(10 * time.Second)
		c.expect(fmt.Sprint("explain group ", group), exitOK, "keeps its leader for up to 30s")
	})
}

func TestRecoverNamesANodeInMaintenance(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Bootstrap(5, smallShape)
		c.mustRun("move wait --balanced")
		maintained := c.Leader(2)
		c.mustRun(fmt.Sprint("node maintain --for 1h --wait ", c.ID(maintained)))
		lost := c.Leader(2)
		c.Stop(maintained)
		c.Stop(lost)
		time.Sleep(30 * time.Second)
		c.expect("group recover 2", exitFailed, "is only in maintenance: start it instead")
		c.Start(maintained)
		c.Leader(2)
	})
}
