package virtual

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/ops/admin"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/node"
	"github.com/flotilla-kv/flotilla/shardctrler"
)

const diskReplaceAfter = 20 * time.Second

// lostDisks is a cluster whose nodes lose their disks, while a client writes new keys.
type lostDisks struct {
	*nodetest.Cluster
	t              *testing.T
	writer, reader *client.Client
	// startedAs has the flag --name of the nodes that the map lists under another name.
	startedAs map[int]string

	// mu guards the fields below.
	mu           sync.Mutex
	acknowledged []string
	failedWrites int
}

func withLostDisks(t *testing.T, names []string, test func(*lostDisks)) {
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		d := &lostDisks{Cluster: c, t: t, startedAs: make(map[int]string)}
		c.Adjust = func(i int, o *node.Options) {
			if name, ok := d.startedAs[i]; ok {
				o.Name = name
			}
		}
		for _, name := range names {
			c.Nodes[c.AddNode()].Name = name
		}
		c.Bootstrap(len(names), cluster.Shape{})
		c.SetSetting("replace-after", diskReplaceAfter.String())
		d.writer, d.reader = c.Client(), c.Client()
		ctx, stop := context.WithCancel(t.Context())
		var writing sync.WaitGroup
		writing.Go(func() { d.write(ctx) })
		defer writing.Wait()
		defer stop()
		time.Sleep(5 * time.Second)
		test(d)
		d.checkKeys()
	})
}

func threeNames() []string { return []string{"n1", "n2", "n3"} }

func (d *lostDisks) write(ctx context.Context) {
	for i := 0; ctx.Err() == nil; i++ {
		key := fmt.Sprint("key", i)
		callCtx, cancel := context.WithTimeout(ctx, 10*time.Second)
		_, err := d.writer.Put(callCtx, key, []byte("value of "+key))
		cancel()
		d.mu.Lock()
		if err == nil {
			d.acknowledged = append(d.acknowledged, key)
		} else {
			d.failedWrites++
		}
		d.mu.Unlock()
		time.Sleep(200 * time.Millisecond)
	}
}

// writes returns the keys that the cluster has acknowledged, and the number of the other writes.
func (d *lostDisks) writes() (acknowledged []string, failed int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.Clone(d.acknowledged), d.failedWrites
}

func (d *lostDisks) checkKeys() {
	d.t.Helper()
	keys, _ := d.writes()
	if len(keys) < 20 {
		d.t.Fatalf("only %d writes were acknowledged", len(keys))
	}
	for _, key := range keys {
		if item, err := d.reader.Get(d.t.Context(), key); err != nil || string(item.Value) != "value of "+key {
			d.t.Fatalf("%s has the value %q (%v)", key, item.Value, err)
		}
	}
}

func (d *lostDisks) wantNoFailedWrite() {
	d.t.Helper()
	if _, failed := d.writes(); failed > 0 {
		d.t.Errorf("%d writes have failed", failed)
	}
}

// loseDisk restarts a node with its name and addresses, but with an empty directory. It returns the old directory.
func (d *lostDisks) loseDisk(i int) (oldDir string) {
	d.Kill(i) // This moves the directory.
	oldDir = d.Nodes[i].DataDir
	d.restartWith(i, oldDir+"-next")
	return oldDir
}

func (d *lostDisks) restartWith(i int, dir string) {
	d.Kill(i)
	d.Nodes[i].DataDir = dir
	d.Start(i)
}

// startElsewhere starts a directory on a further machine. The map is expected to list it as listedAs.
func (d *lostDisks) startElsewhere(dir, name, listedAs string) int {
	i := d.AddNode()
	d.Nodes[i].Name, d.Nodes[i].DataDir, d.startedAs[i] = listedAs, dir, name
	d.Start(i)
	return i
}

// waitForNodes waits until the map has exactly the given nodes, in the form "NAME STATE" and sorted.
func (d *lostDisks) waitForNodes(want ...string) {
	d.t.Helper()
	wait.NoError(d.t, func() error {
		var got []string
		for _, n := range d.Map().Nodes {
			got = append(got, fmt.Sprint(n.Name, " ", n.State))
		}
		slices.Sort(got)
		if !slices.Equal(got, want) {
			return fmt.Errorf("the nodes are %q, want %q", got, want)
		}
		return nil
	})
}

// waitRebuilt waits until a node has replaced its predecessor in all groups, and the record of that is gone.
func (d *lostDisks) waitRebuilt(i int) {
	d.t.Helper()
	d.WaitReady(i)
	d.waitForNodes("n1 up", "n2 up", "n3 up")
	d.Settle()
}

func (d *lostDisks) waitUntilSaying(i int, text string) {
	d.t.Helper()
	wait.NoError(d.t, func() error { return containing(strings.Join(d.Node(i).WaitingFor(), "; "), text) })
}

func (d *lostDisks) concerns() (texts string) {
	for _, c := range report.Judge(d.Status(), time.Now()).Concerns {
		texts += c.Text + "\n"
	}
	return texts
}

func (d *lostDisks) wantNoConcernOfNames() {
	d.t.Helper()
	if concerns := d.concerns(); strings.Contains(concerns, "data directory") || strings.Contains(concerns, "is down") {
		d.t.Errorf("the status still says: %s", concerns)
	}
}

func containing(text, part string) error {
	if !strings.Contains(text, part) {
		return fmt.Errorf("%q lacks %q", text, part)
	}
	return nil
}

func (d *lostDisks) commands() *admin.Client {
	return &admin.Client{Server: strings.Join(d.Servers(), ","), Dial: d.DialDirect}
}

// killOnceRegistered ends a node as soon as it has its name, before it can receive a replica.
func (d *lostDisks) killOnceRegistered(i int) {
	d.t.Helper()
	for !d.Node(i).Initialized() {
		time.Sleep(100 * time.Microsecond)
	}
	d.Kill(i)
}

// The node that loses its disk is the one that ran init, and Helm runs that again at each upgrade.
func TestANodeWithAnEmptyDiskIsTakenIn(t *testing.T) {
	withLostDisks(t, threeNames(), func(d *lostDisks) {
		clusterID, lostAt := d.Map().ClusterId, time.Now()
		d.loseDisk(0)
		found, err := d.commands().InitAndWait(d.t.Context(), &flotillav1.InitRequest{Shards: 16, Replicas: 3, Groups: 4}, io.Discard)
		if found != clusterID || err != nil {
			d.t.Fatalf("init --wait has found cluster %q (%v), want %s", found, err, clusterID)
		}
		failsWith(d.t, d.Node(0).Init(d.t.Context(), 16, 3, 4), "already a cluster")

		const reason = "is down. In case that directory returns, the new node waits for replace-after (20s), until 20"
		d.waitUntilSaying(0, reason)
		mustSucceed(d.t, containing(d.concerns(), reason))
		_, err = d.StatusAt(0)
		failsWith(d.t, err, reason)

		mustSucceed(d.t, d.Node(0).WaitRegistered(d.t.Context()))
		if took := time.Since(lostAt); took < diskReplaceAfter || took > diskReplaceAfter+10*time.Second {
			d.t.Errorf("the node has joined after %v, want up to 10s more than replace-after", took)
		}
		d.waitRebuilt(0)
		d.wantNoConcernOfNames()
		d.wantNoFailedWrite()
	})
}

// A node with a cluster name but no --join knows its cluster only as long as the others reach it.
func TestANodeThatWaitsForItsNameFoundsNoCluster(t *testing.T) {
	withLostDisks(t, threeNames(), func(d *lostDisks) {
		d.SetSetting("cluster-name", "prod")
		d.Adjust = func(_ int, o *node.Options) { o.Join, o.ClusterName = nil, "prod" }
		d.loseDisk(0)
		d.waitUntilSaying(0, "belongs to node 1")
		d.Isolate(0)
		time.Sleep(2 * time.Minute) // Gossip forgets the others.
		d.waitUntilSaying(0, "does not answer")
		failsWith(d.t, d.Node(0).Init(d.t.Context(), 16, 3, 4), "waits for its name")
		d.Heal()
		d.waitRebuilt(0)
	})
}

func TestAllDisksAreLostInTurn(t *testing.T) {
	withLostDisks(t, threeNames(), func(d *lostDisks) {
		for i := range 3 {
			d.loseDisk(i)
			d.waitRebuilt(i)
		}
		d.wantNoFailedWrite()
	})
}

// The first successor has its name but no data. It must not help the last node to a majority.
func TestASecondDiskIsLostBeforeTheRebuild(t *testing.T) {
	withLostDisks(t, threeNames(), func(d *lostDisks) {
		d.loseDisk(2)
		d.killOnceRegistered(2)
		secondDir := d.loseDisk(1)
		d.Start(2)
		time.Sleep(time.Second)
		before, _ := d.writes()
		time.Sleep(3 * diskReplaceAfter)
		if after, _ := d.writes(); len(after) > len(before) {
			d.t.Errorf("%d writes were acknowledged without a majority", len(after)-len(before))
		}
		d.waitUntilSaying(1, "does not answer")
		failsWith(d.t, d.Node(1).Init(d.t.Context(), 16, 3, 4), "already a cluster")
		d.restartWith(1, secondDir)
		d.waitRebuilt(1)
	})
}

// Both disks are gone for good. The successors keep running while an operator recovers the last node.
func TestSuccessorsJoinARecoveredCluster(t *testing.T) {
	withLostDisks(t, threeNames(), func(d *lostDisks) {
		d.loseDisk(2)
		d.waitUntilSaying(2, "is down")
		d.loseDisk(1)
		d.waitUntilSaying(1, "does not answer")
		d.Stop(0)
		_, err := node.RecoverConfig(d.Nodes[0].DataDir)
		mustSucceed(d.t, err)
		d.Start(0)
		for _, g := range d.Map().Groups[1:] {
			recovery := &flotillav1.ChangeClusterRequest_RecoverGroup{RecoverGroup: &flotillav1.RecoverGroup{Group: g.Id}}
			wait.NoError(d.t, func() error {
				_, err := d.ClusterClient(0).ChangeCluster(d.t.Context(), &flotillav1.ChangeClusterRequest{Change: recovery})
				return err
			})
		}
		d.WaitReady(1)
		d.waitRebuilt(2)
		d.reader = d.Client() // The cluster has a new ID.
	})
}

// With five nodes the config group survives, so both successors join. The groups that were on both lost disks must wait.
func TestAGroupWithoutAMajorityKeepsItsReplacedNodes(t *testing.T) {
	withLostDisks(t, []string{"n1", "n2", "n3", "n4", "n5"}, func(d *lostDisks) {
		m := d.Map()
		var lost []int
		for i := range d.Nodes {
			if id := d.ID(i); id == m.Groups[1].Members[0].NodeId || id == m.Groups[1].Members[1].NodeId {
				lost = append(lost, i)
			}
		}
		first, second := lost[0], lost[1]
		ids := []uint64{d.ID(first), d.ID(second)}
		firstDir := d.loseDisk(first)
		time.Sleep(5 * time.Second)
		d.loseDisk(second)
		mustSucceed(d.t, d.Node(second).WaitRegistered(d.t.Context()))
		time.Sleep(2 * diskReplaceAfter)
		for _, id := range ids {
			if !slices.ContainsFunc(d.Map().Nodes, func(n *flotillav1.Node) bool { return n.Id == id }) {
				d.t.Fatalf("node %d was removed, although group %d needs it", id, m.Groups[1].Id)
			}
		}
		name := d.Nodes[first].Name
		returned := d.startElsewhere(firstDir, name, fmt.Sprint(name, ".replaced-", ids[0]))
		d.WaitReady(returned)
		wait.For(d.t, "the second record is removed", func() bool { return len(d.Map().Nodes) == 6 })
		d.Settle()
	})
}

func TestAnOldDirectoryReturnsWhileItsSuccessorWaits(t *testing.T) {
	withLostDisks(t, threeNames(), func(d *lostDisks) {
		id := d.ID(2)
		dir := d.loseDisk(2)
		d.waitUntilSaying(2, "is down")
		d.restartWith(2, dir)
		d.waitRebuilt(2)
		time.Sleep(2 * diskReplaceAfter)
		if got := d.ID(2); got != id {
			d.t.Errorf("n3 is node %d, want %d", got, id)
		}
		d.wantNoConcernOfNames()
	})
}

// The volume was only unmounted, and comes back on the same machine.
func TestAnOldDirectoryReturnsInsteadOfItsSuccessor(t *testing.T) {
	withLostDisks(t, threeNames(), func(d *lostDisks) {
		id := d.ID(2)
		dir := d.loseDisk(2)
		d.killOnceRegistered(2)
		d.restartWith(2, dir)
		d.waitForNodes("n1 up", "n2 up", "n3 down", fmt.Sprintf("n3.replaced-%d up", id))
		d.waitRebuilt(2)
		if got := d.ID(2); got != id {
			d.t.Errorf("n3 is node %d, want %d", got, id)
		}
		d.Kill(0)
		d.wantNoFailedWrite()
	})
}

func TestAnOldDirectoryReturnsBesideItsSuccessor(t *testing.T) {
	withLostDisks(t, threeNames(), func(d *lostDisks) {
		changedName := fmt.Sprint("n3.replaced-", d.ID(2))
		dir := d.loseDisk(2)
		d.killOnceRegistered(2)
		old := d.startElsewhere(dir, "n3", changedName)
		d.WaitReady(old)
		d.Start(2)
		d.waitForNodes("n1 up", "n2 up", "n3 up", changedName+" up")
		time.Sleep(2 * diskReplaceAfter)
		d.waitForNodes("n1 up", "n2 up", "n3 up", changedName+" up")
		d.Settle()
		mustSucceed(d.t, containing(d.concerns(), `has taken its name "n3"`))
		d.checkKeys()
		d.Kill(old)
		d.waitRebuilt(2)
		d.wantNoFailedWrite()
	})
}

func TestAnOldDirectoryReturnsAfterItsRemoval(t *testing.T) {
	withLostDisks(t, threeNames(), func(d *lostDisks) {
		dir := d.loseDisk(2)
		d.waitRebuilt(2)
		wantRemoved := func(i int) {
			if err := d.WaitFailure(i); !errors.Is(err, shardctrler.ErrNodeRemoved) {
				d.t.Fatalf("the old directory has failed with %v, want ErrNodeRemoved", err)
			}
		}
		wantRemoved(d.startElsewhere(dir, "n3", "old"))
		d.Kill(2)
		successorDir := d.Nodes[2].DataDir
		d.restartWith(2, dir)
		wantRemoved(2)
		d.restartWith(2, successorDir)
		d.waitRebuilt(2)
		d.wantNoFailedWrite()
	})
}

func TestTwoNewNodesWithOneName(t *testing.T) {
	withLostDisks(t, threeNames(), func(d *lostDisks) {
		winner, loser := 2, d.startElsewhere(d.loseDisk(2)+"-twin", "n3", "twin")
		wait.For(d.t, "one has joined", func() bool { return d.Node(winner).Initialized() || d.Node(loser).Initialized() })
		if d.Node(loser).Initialized() {
			winner, loser = loser, winner
		}
		time.Sleep(3 * diskReplaceAfter)
		d.waitForNodes("n1 up", "n2 up", "n3 up")
		d.waitUntilSaying(loser, "still counts as running")
		mustSucceed(d.t, containing(d.concerns(), "a new node at "+d.GRPC(loser)))
		d.checkKeys()

		d.Kill(winner)
		d.Nodes[winner].Name, d.Nodes[loser].Name = "twin", "n3"
		d.waitRebuilt(loser)
		d.wantNoFailedWrite()
	})
}

// Scaling down stops a pod, so whichever node runs there must be empty by then.
func TestScalingDownEmptiesAPodThatChangesItsDisk(t *testing.T) {
	withLostDisks(t, []string{"pod-0", "pod-1", "pod-2", "pod-3", "pod-4"}, func(d *lostDisks) {
		hasReplicas := func(id uint64) bool {
			return slices.ContainsFunc(d.Map().Groups, func(g *flotillav1.Group) bool {
				return slices.ContainsFunc(g.Members, func(m *flotillav1.GroupMember) bool { return m.NodeId == id })
			})
		}
		other, first, oldDir := d.ID(4), d.ID(3), ""
		var emptied []uint64
		scaler := admin.Scaler{Cluster: d.commands(), Name: "pod", KeepCount: 3, Out: io.Discard, Stderr: io.Discard,
			Confirm: func(report.Order) error { return nil },
			WaitEmpty: func(_ context.Context, id uint64) error {
				if oldDir == "" {
					oldDir = d.loseDisk(3)
					d.WaitReady(3)
				}
				wait.For(d.t, "the node is empty", func() bool { return !hasReplicas(id) })
				if slices.Contains(emptied, id) {
					return fmt.Errorf("node %d is emptied again", id)
				}
				emptied = append(emptied, id)
				return nil
			}}
		mustSucceed(d.t, scaler.Prepare(d.t.Context()))
		if want := []uint64{other, first, d.ID(3)}; !slices.Equal(emptied, want) {
			d.t.Errorf("the nodes %v were emptied, want %v", emptied, want)
		}
		d.Stop(3)
		d.Stop(4)
		emptied = nil // Finish waits for each node once more.
		mustSucceed(d.t, scaler.Finish(d.t.Context()))
		d.waitForNodes("pod-0 up", "pod-1 up", "pod-2 up")
	})
}
