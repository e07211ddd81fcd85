package gossip

import (
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/internal/testkit/memnet"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/raft"
)

func TestChoose(t *testing.T) {
	at := func(addr, cluster, name string) Member {
		return Member{Meta: Meta{ClusterID: cluster, ClusterName: name}, GossipAddr: addr}
	}
	seen := func(addr string, members ...Member) sighting {
		return sighting{seed: addr, gossipAddr: addr, members: members}
	}
	for _, c := range []struct {
		what, name     string
		sightings      []sighting
		founders       []Member
		want, obstacle string
	}{
		{what: "no seed answers"},
		{what: "only new nodes", sightings: []sighting{seen("a", at("a", "", ""))}},
		{what: "one cluster, twice", sightings: []sighting{seen("a", at("a", "red", "")), seen("b", at("b", "red", ""))}, want: "red"},
		{what: "two clusters", sightings: []sighting{seen("a", at("a", "red", "")), seen("b", at("b", "blue", "x"))},
			obstacle: `2 clusters, cluster "x" (blue) at b and cluster red at a`},
		{what: "two clusters, and a name that fits one", name: "x", sightings: []sighting{seen("a", at("a", "red", "y")), seen("b", at("b", "blue", "x"))},
			obstacle: "2 clusters"},
		{what: "a member that knows a foreign node", sightings: []sighting{seen("a", at("b", "blue", ""), at("a", "red", ""))}, want: "red"},
		{what: "a seed behind NAT", sightings: []sighting{seen("outside", at("inside", "red", ""))}, want: "red"},
		{what: "a new node that is about to join", sightings: []sighting{seen("a", at("a", "", ""), at("b", "red", ""))}, want: "red"},
		{what: "the same name", name: "x", sightings: []sighting{seen("a", at("a", "red", "x"))}, want: "red"},
		{what: "a cluster without a name", name: "x", sightings: []sighting{seen("a", at("a", "red", ""))}, want: "red"},
		{what: "a node without a name", sightings: []sighting{seen("a", at("a", "red", "x"))}, want: "red"},
		{what: "another name, which one member does not know yet", name: "x", sightings: []sighting{seen("a", at("a", "red", "")), seen("b", at("b", "red", "y"))},
			obstacle: `cluster "y" (red) at b, but --cluster-name is "x"`},
		{what: "a founder", founders: []Member{at("f", "red", "")}, want: "red"},
		{what: "a founder with another name", name: "x", founders: []Member{at("f", "red", "y")}},
		{what: "seeds count more than a founder", sightings: []sighting{seen("a", at("a", "blue", ""))}, founders: []Member{at("f", "red", "")}, want: "blue"},
	} {
		got := choose(c.name, c.sightings, c.founders)
		if got.clusterID() != c.want || !strings.Contains(got.Obstacle, c.obstacle) || (got.Obstacle == "") != (c.obstacle == "") {
			t.Errorf("%s: got the cluster %q and the obstacle %q, want %q and %q", c.what, got.clusterID(), got.Obstacle, c.want, c.obstacle)
		}
	}
}

// strictWorld starts strict nodes in virtual time. Node n has the address 10.0.0.n.
type strictWorld struct {
	t       *testing.T
	network *memnet.Network
}

func inStrictWorld(t *testing.T, test func(*testing.T, strictWorld)) {
	bubble.Test(t, func(t *testing.T) {
		t.Cleanup(func() { time.Sleep(time.Minute) }) // Probes outlive their nodes, so let them end.
		test(t, strictWorld{t, memnet.New()})
	})
}

func hostOf(n int) string { return fmt.Sprint("10.0.0.", n) }

func (w strictWorld) options(n int, meta Meta, seeds ...int) func(*Options) {
	return func(o *Options) {
		meta.Boot, meta.Addr = o.Meta.Boot, hostOf(n)+":7000"
		o.Meta, o.Strict = meta, true
		o.Network, o.Listen = w.network.Host(hostOf(n)), hostOf(n)+":7001"
		for _, seed := range seeds {
			o.Join = append(o.Join, hostOf(seed)+":7001")
		}
	}
}

func (w strictWorld) start(n int, meta Meta, seeds ...int) *Gossip {
	return start(w.t, fmt.Sprint(n), w.options(n, meta, seeds...))
}

// register gives a node an identity.
func (w strictWorld) register(g *Gossip, cluster string, node raft.NodeID) {
	if err := g.UpdateMeta(Meta{ClusterID: cluster, Node: node, Addr: g.options.Meta.Addr}); err != nil {
		w.t.Fatal(err)
	}
}

// clustersKnownTo lists the cluster of each member, in the order of their addresses. A new node is "-".
func clustersKnownTo(g *Gossip) string {
	var ids []string
	for _, m := range g.Members() {
		if m.ClusterID == "" {
			m.ClusterID = "-"
		}
		ids = append(ids, m.ClusterID)
	}
	return strings.Join(ids, " ")
}

func wantClusters(t *testing.T, g *Gossip, want string) {
	t.Helper()
	if got := clustersKnownTo(g); got != want {
		t.Errorf("%s knows members of %q, want %q", g.Addr(), got, want)
	}
}

// A cluster keeps trying the address of a former seed, which a new node has inherited. The old cluster may run a release
// that is not strict.
func TestAReusedAddressLeadsNowhere(t *testing.T) {
	for _, isOldStrict := range []bool{true, false} {
		inStrictWorld(t, func(t *testing.T, w strictWorld) {
			old := start(t, "old", func(o *Options) {
				w.options(1, Meta{ClusterID: "old", Node: 1}, 2)(o)
				o.Strict = isOldStrict
			})
			old.SetHighWater(1000)
			a, b := w.start(2, Meta{}, 3), w.start(3, Meta{}, 2)
			wantIgnored := func() {
				t.Helper()
				if c := a.Choice(); !strings.Contains(c.Ignored, "cluster old at 10.0.0.1:7001, but does not join, because --join") {
					t.Errorf("the choice is %+v, want the old cluster as ignored", c)
				}
			}
			time.Sleep(strangerTTL / 2)
			wantIgnored()
			time.Sleep(time.Minute)
			wantClusters(t, a, "-")
			wantClusters(t, b, "-")
			if leads := a.Choice().Leads; len(leads) > 0 {
				t.Errorf("the settings lead to %v, want no lead", leads)
			}
			// Only a strict cluster keeps trying its seed. The other takes both nodes for members and contacts them at
			// random, so it may leave one alone for longer than strangerTTL.
			if isOldStrict {
				wantClusters(t, old, "")
				wantIgnored()
			}

			w.register(b, "new", 1)
			wait.For(t, "a finds the new cluster", func() bool { return clustersKnownTo(a) == "new" })
			w.register(a, "new", 2)
			time.Sleep(time.Minute)
			wantClusters(t, a, "new")
			wantClusters(t, b, "new")
			wantClusters(t, old, "")
			if a.HighWater()+b.HighWater() != 0 {
				t.Errorf("the new cluster has taken over the revisions %d and %d", a.HighWater(), b.HighWater())
			}
		})
	}
}

// The slower seed counts too, even while it is gone. Its address is free once it leads to no cluster.
func TestSeedsOfTwoClusters(t *testing.T) {
	inStrictWorld(t, func(t *testing.T, w strictWorld) {
		red, blue := w.start(1, Meta{ClusterID: "red", Node: 1}), w.start(2, Meta{ClusterID: "blue", Node: 1})
		w.network.SetDelay(hostOf(2), hostOf(3), 300*time.Millisecond)
		joiner := w.start(3, Meta{}, 1, 2)
		for range 600 {
			time.Sleep(50 * time.Millisecond)
			if known := clustersKnownTo(joiner) + clustersKnownTo(red) + clustersKnownTo(blue); known != "" {
				t.Fatalf("the nodes know members of %q, want none", known)
			}
		}
		if got := joiner.Choice().Obstacle; !strings.Contains(got, "cluster blue at 10.0.0.2:7001 and cluster red at 10.0.0.1:7001") {
			t.Errorf("the obstacle is %q, want both clusters", got)
		}
		stopOnce(blue)
		time.Sleep(time.Minute)
		wantClusters(t, joiner, "")
		w.start(2, Meta{}, 2)
		wait.For(t, "the node joins the remaining cluster", func() bool { return clustersKnownTo(joiner) == "red" && clustersKnownTo(red) == "-" })
	})
}

// A seed that swallows all packets delays a node by the first timeout, and later hardly at all.
func TestASilentSeedBlocksNothing(t *testing.T) {
	inStrictWorld(t, func(t *testing.T, w strictWorld) {
		first := w.start(1, Meta{})
		w.start(9, Meta{})
		w.network.Cut(hostOf(2), hostOf(9))
		second := w.start(2, Meta{}, 9, 1)
		time.Sleep(tcpTimeout + 100*time.Millisecond)
		wantClusters(t, second, "-")
		w.register(first, "red", 1)
		time.Sleep(time.Second)
		wantClusters(t, second, "red")
	})
}

// All nodes have the same seed, and the cluster is created on another node. A new node that joins another cluster takes
// nobody along.
func TestNewNodesFollowOnlyAFounder(t *testing.T) {
	for node, want := range map[raft.NodeID]string{1: "red", 7: ""} {
		inStrictWorld(t, func(t *testing.T, w strictWorld) {
			seed, other := w.start(1, Meta{}, 1), w.start(2, Meta{}, 1)
			wait.For(t, "they meet", func() bool { return clustersKnownTo(seed) == "-" })
			w.register(other, "red", node)
			if node != 1 {
				// The seed's seed is the seed itself, so nothing leads it to the other node.
				time.Sleep(time.Minute)
			}
			wait.For(t, "the seed has decided", func() bool { return clustersKnownTo(seed) == want })
		})
	}
}

// The founder knows the first node only from the list of the second, and creates its cluster before gossip has spread.
func TestAFounderMeetsAllNewNodes(t *testing.T) {
	inStrictWorld(t, func(t *testing.T, w strictWorld) {
		first := w.start(1, Meta{})
		w.start(2, Meta{}, 1)
		time.Sleep(time.Minute)
		founder := w.start(3, Meta{}, 2)
		founder.Meet(t.Context())
		w.register(founder, "red", 1)
		time.Sleep(time.Minute)
		wantClusters(t, first, "- red")
	})
}

// The seeds of a node are out of reach, and a new node of another cluster has its address as a seed.
func TestAFounderDoesNotReplaceSilentSeeds(t *testing.T) {
	inStrictWorld(t, func(t *testing.T, w strictWorld) {
		waiting, founder := w.start(1, Meta{}, 9), w.start(2, Meta{}, 1)
		wait.For(t, "they meet", func() bool { return clustersKnownTo(waiting) == "-" })
		w.register(founder, "red", 1)
		time.Sleep(time.Minute)
		wantClusters(t, waiting, "")
	})
}

// The only seed of a cluster has lost its disk.
func TestANamesakeIsAnObstacle(t *testing.T) {
	inStrictWorld(t, func(t *testing.T, w strictWorld) {
		wiped := w.start(1, Meta{ClusterName: "x"}, 1)
		w.start(2, Meta{ClusterID: "red", Node: 2, ClusterName: "x"}, 1)
		time.Sleep(time.Minute)
		wantClusters(t, wiped, "")
		if got := wiped.Choice().Obstacle; !strings.Contains(got, "at 10.0.0.2:7001 has contacted this node") {
			t.Errorf("the obstacle is %q, want the cluster of the same name", got)
		}
	})
}

// The same, in a cluster without a name. Its only seed is the wiped node itself, or is down.
func TestAClusterThatCallsALonelyNodeIsAnObstacle(t *testing.T) {
	for _, seed := range []int{1, 9} {
		inStrictWorld(t, func(t *testing.T, w strictWorld) {
			wiped := w.start(1, Meta{}, seed)
			w.start(2, Meta{ClusterID: "red", Node: 2}, 1)
			time.Sleep(time.Minute)
			if got := wiped.Choice().Obstacle; !strings.Contains(got, "at 10.0.0.2:7001 has contacted this node") {
				t.Errorf("with the seed %d, the obstacle is %q, want the cluster", seed, got)
			}
		})
	}
}

// A member that has just joined a cluster stays visible until the seeds have been looked at again. Otherwise an init
// would neither ask it nor know of its cluster.
func TestAMemberStaysVisibleUntilTheNextScan(t *testing.T) {
	r := newMemberTable(Options{Strict: true, Join: []string{"a"}})
	r.put("a", Member{GossipAddr: "a"})
	earlier := r.beginScan()
	if !r.noteRefused("a", Member{Meta: Meta{ClusterID: "red", Node: 2}, GossipAddr: "a"}, time.Time{}) {
		t.Error("the member's cluster is no news")
	}
	r.endScan(earlier, findings{})
	if len(r.list()) != 1 {
		t.Error("a scan that began before the news has hidden the member")
	}
	r.endScan(r.beginScan(), findings{})
	if len(r.list()) != 0 {
		t.Errorf("the members are %+v, although no seed leads to their cluster", r.list())
	}
}

func TestANameWithoutSeeds(t *testing.T) {
	for name, want := range map[string]string{"x": "red", "y": "", "": ""} {
		inStrictWorld(t, func(t *testing.T, w strictWorld) {
			named, bare := w.start(1, Meta{ClusterName: "x"}), w.start(2, Meta{})
			w.start(3, Meta{ClusterID: "red", Node: 1, ClusterName: name}, 1, 2)
			time.Sleep(time.Minute)
			if got := strings.Trim(clustersKnownTo(named), "- "); got != want {
				t.Errorf("contacted by a cluster with the name %q, the node knows members of %q, want %q", name, got, want)
			}
			if strings.Contains(clustersKnownTo(bare), "red") || !strings.Contains(bare.Choice().Obstacle, "has contacted this node") {
				t.Errorf("a node without settings knows members of %q and has the choice %+v, want it to wait", clustersKnownTo(bare), bare.Choice())
			}
		})
	}
}

// A node that is not strict meets two clusters, and joins one. The other's member has the same node id and a later boot.
func TestAForeignClusterThatCannotBeDropped(t *testing.T) {
	inStrictWorld(t, func(t *testing.T, w strictWorld) {
		open := start(t, "open", func(o *Options) {
			w.options(1, Meta{})(o)
			o.Strict = false
		})
		w.start(2, Meta{ClusterID: "red", Node: 1}, 1)
		wait.For(t, "the node meets red", func() bool { return clustersKnownTo(open) == "red" })
		blue := w.start(3, Meta{ClusterID: "blue", Node: 1}, 1)
		wait.For(t, "the node meets both", func() bool { return clustersKnownTo(open) == "red blue" })
		wait.For(t, "blue knows the node", func() bool { return clustersKnownTo(blue) == "-" })
		w.register(open, "red", 2)
		wantClusters(t, open, "red")
	})
}

// A message with a revision may come from another cluster, whose revisions are higher for ever.
func TestAForeignRevisionHidesNoLowerOne(t *testing.T) {
	inStrictWorld(t, func(t *testing.T, w strictWorld) {
		var reported atomic.Uint64
		g := start(t, "red", func(o *Options) {
			w.options(1, Meta{ClusterID: "red", Node: 1})(o)
			o.OnHighWater = reported.Store
		})
		for _, revision := range []uint64{1000, 5} {
			(&delegate{gossip: g}).NotifyMsg(encodeHighWater(revision))
			if got := reported.Load(); got != revision {
				t.Errorf("the revision %d was reported, want %d", got, revision)
			}
		}
	})
}

// The foreign node in a member's list does not keep others from joining through that member.
func TestAListWithAForeignClusterIsAccepted(t *testing.T) {
	r := newMemberTable(Options{Meta: Meta{ClusterID: "red"}})
	red, blue := Member{Meta: Meta{ClusterID: "red"}}, Member{Meta: Meta{ClusterID: "blue"}}
	if !r.acceptsList([]Member{blue, red}) || r.acceptsList([]Member{blue, {}}) {
		t.Error("want a list to be accepted only if it has a member of the own cluster")
	}
}

func TestMetaHasTheClusterNameIfItFits(t *testing.T) {
	name := strings.Repeat("n", 128)
	for _, m := range []Meta{
		{Addr: "a:1", ClusterName: "x"},
		{Addr: strings.Repeat("a", 150), EtcdAddr: "a:2", MemoryMiB: 512, ClusterID: strings.Repeat("i", 36), ClusterName: name},
	} {
		b, err := m.encode("10.0.0.1:7000")
		if got, _ := decodeMeta(b); err != nil || got != m {
			t.Errorf("got %+v (%v), want %+v", got, err, m)
		}
		for length := range b {
			_, _ = decodeMeta(slices.Clip(b[:length])) // A truncated message must not panic.
		}
	}
	full := Meta{Addr: strings.Repeat("a", 255), EtcdAddr: strings.Repeat("e", 100), MemoryMiB: 512, ClusterName: name}
	b, err := full.encode("10.0.0.1:7000")
	full.ClusterName = ""
	if got, _ := decodeMeta(b); err != nil || got != full || len(b) > metaBytesMax {
		t.Errorf("got %+v (%v) from %d bytes, want all but the name", got, err, len(b))
	}
}
