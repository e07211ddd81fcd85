package virtual

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/gossip"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/node"
)

// neighbourhood runs the nodes of several clusters on one network.
type neighbourhood struct {
	*nodetest.Cluster
	t *testing.T
	// seeds and names hold --join and --cluster-name of each node.
	seeds map[int][]int
	names map[int]string
}

func inNeighbourhood(t *testing.T, nodes int, test func(*testing.T, *neighbourhood)) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		h := &neighbourhood{Cluster: c, t: t, seeds: make(map[int][]int), names: make(map[int]string)}
		for range nodes {
			c.AddNode()
		}
		c.Adjust = func(i int, o *node.Options) {
			o.Join, o.ClusterName = nil, h.names[i]
			for _, seed := range h.seeds[i] {
				o.Join = append(o.Join, c.Gossip(seed))
			}
		}
		test(t, h)
	})
}

func (h *neighbourhood) start(i int, name string, seeds ...int) {
	h.seeds[i], h.names[i] = seeds, name
	h.Start(i)
}

func (h *neighbourhood) tryInit(i int, name string) (*flotillav1.InitResponse, error) {
	return h.ClusterClient(i).Init(h.t.Context(), &flotillav1.InitRequest{Shards: 4, Replicas: 1, Groups: 1, ClusterName: name})
}

// create creates a cluster on a node, and waits until that is ready.
func (h *neighbourhood) create(i int, name string) *flotillav1.InitResponse {
	h.t.Helper()
	response, err := h.tryInit(i, name)
	if err != nil {
		h.t.Fatal(err)
	}
	h.WaitReady(i)
	return response
}

// wantMember waits until a node is ready, and checks its cluster.
func (h *neighbourhood) wantMember(i int, clusterID string) {
	h.t.Helper()
	h.WaitReady(i)
	if s, err := h.StatusAt(i); s.GetClusterId() != clusterID {
		h.t.Errorf("%s belongs to cluster %q (%v), want %s", h.Nodes[i].Name, s.GetClusterId(), err, clusterID)
	}
}

// wantWaiting checks that a node has no cluster, and says all the given words.
func (h *neighbourhood) wantWaiting(i int, words ...string) {
	h.t.Helper()
	if h.Node(i).Initialized() {
		h.t.Fatalf("%s has joined a cluster", h.Nodes[i].Name)
	}
	wantWords(h.t, strings.Join(h.Node(i).WaitingFor(), "; "), words...)
}

func wantWords(t *testing.T, text string, words ...string) {
	t.Helper()
	for _, word := range words {
		if !strings.Contains(text, word) {
			t.Errorf("%q lacks %q", text, word)
		}
	}
}

func (h *neighbourhood) setName(i int, name string) error {
	_, err := flotillav1.NewSettingsClient(h.Conn(i)).SetSetting(h.t.Context(), &flotillav1.SetSettingRequest{Name: "cluster-name", Value: name})
	return err
}

// seedRounds is long enough for a cluster to try its seed addresses several times.
const seedRounds = 16 * time.Second

// The old cluster still has the address of node 1 in --join.
func TestNewNodesAtTheAddressOfAnOldSeed(t *testing.T) {
	inNeighbourhood(t, 4, func(t *testing.T, h *neighbourhood) {
		h.start(0, "", 1)
		old := h.create(0, "")
		h.start(1, "", 2, 3)
		h.start(2, "", 1, 3)
		h.start(3, "", 1, 2)
		time.Sleep(seedRounds)
		h.wantWaiting(1, "init", old.ClusterId, "--join does not lead there")
		h.wantWaiting(2, "init")

		created := h.create(1, "")
		wantWords(t, created.Warning, old.ClusterId, "this is a separate cluster")
		h.wantMember(2, created.ClusterId)
		h.wantMember(3, created.ClusterId)
		time.Sleep(seedRounds)
		if s, err := h.StatusAt(0); len(s.GetNodes()) != 1 {
			t.Errorf("the old cluster has %d nodes (%v), want 1", len(s.GetNodes()), err)
		}
	})
}

// A named cluster has the address of node 1 in --join, and a node without settings starts there.
func TestANodeWithoutSettingsAtTheAddressOfAnOldSeed(t *testing.T) {
	inNeighbourhood(t, 3, func(t *testing.T, h *neighbourhood) {
		h.start(0, "prod", 1)
		old := h.create(0, "")
		h.start(1, "")
		time.Sleep(seedRounds)
		h.wantWaiting(1, old.ClusterId, "has contacted this node", "--join")
		if _, err := h.tryInit(1, ""); err == nil || !strings.Contains(err.Error(), old.ClusterId) {
			t.Errorf("init returned %v, want a refusal that names the old cluster", err)
		}

		h.start(2, "", 1)
		h.wantMember(1, h.create(2, "").ClusterId)
	})
}

// Node 4 never starts.
func TestJoinAddressesOfTwoClusters(t *testing.T) {
	inNeighbourhood(t, 5, func(t *testing.T, h *neighbourhood) {
		h.start(0, "")
		h.start(1, "")
		red, blue := h.create(0, ""), h.create(1, "")
		h.start(2, "", 0, 1, 4)
		h.start(3, "", 4, 1)
		h.wantMember(3, blue.ClusterId)
		time.Sleep(seedRounds)
		h.wantWaiting(2, "--join leads to 2 clusters", red.ClusterId, h.Gossip(0), blue.ClusterId, h.Gossip(1))
		if _, err := h.tryInit(2, ""); err == nil || !strings.Contains(err.Error(), "--join leads to 2 clusters") {
			t.Errorf("init returned %v, want a refusal that names the cause", err)
		}
		if _, err := h.StatusAt(2); err == nil || !strings.Contains(err.Error(), "belongs to no cluster yet, because --join leads to 2 clusters") {
			t.Errorf("status returned %v, want an error that names the cause", err)
		}

		// A member restarts whatever its settings say.
		h.Stop(3)
		h.start(3, "", 0, 1)
		h.wantMember(3, blue.ClusterId)
	})
}

// All nodes have the first one as their only seed, and init runs on another.
func TestInitOnANodeThatIsNoSeed(t *testing.T) {
	inNeighbourhood(t, 3, func(t *testing.T, h *neighbourhood) {
		for i := range 3 {
			h.start(i, "", 0)
		}
		created := h.create(2, "")
		h.wantMember(0, created.ClusterId)
		h.wantMember(1, created.ClusterId)
	})
}

func TestClusterNames(t *testing.T) {
	inNeighbourhood(t, 4, func(t *testing.T, h *neighbourhood) {
		h.start(0, "prod", 3)
		if _, err := h.tryInit(0, "test"); err == nil || !strings.Contains(err.Error(), `--cluster-name "prod"`) {
			t.Errorf("init with another name returned %v, want a refusal", err)
		}
		created := h.create(0, "")
		if created.ClusterName != "prod" {
			t.Errorf("the cluster has the name %q, want that of the node", created.ClusterName)
		}
		h.start(1, "test", 0)
		h.start(2, "", 0)
		h.start(3, "prod")
		h.wantMember(2, created.ClusterId)
		h.wantMember(3, created.ClusterId)
		h.wantWaiting(1, `cluster "prod"`, `--cluster-name is "test"`)

		// The config group refuses the node too, whatever gossip says.
		_, err := h.ClusterClient(2).Register(t.Context(), &flotillav1.RegisterRequest{RandomId: "r", Name: "x", Addr: "x:1", Protocol: protocol.Highest, ClusterName: "test"})
		if err == nil || !strings.Contains(err.Error(), `the cluster has the name "prod"`) {
			t.Errorf("a registration with another name returned %v, want a refusal", err)
		}

		// A member restarts with another name, and the status says so.
		h.Stop(2)
		h.start(2, "staging", 0)
		h.wantMember(2, created.ClusterId)
		wait.For(t, "the status warns", func() bool {
			s, _ := h.StatusAt(0)
			return strings.Contains(strings.Join(s.GetWarnings(), "\n"), `--cluster-name is "staging"`)
		})

		// Without its name, the cluster accepts the waiting node.
		if err := h.setName(0, "two words"); err == nil {
			t.Error("a name with a space was accepted")
		}
		if err := h.setName(0, "none"); err != nil {
			t.Fatal(err)
		}
		h.wantMember(1, created.ClusterId)
	})
}

func TestAClientWithAClusterName(t *testing.T) {
	inNeighbourhood(t, 2, func(t *testing.T, h *neighbourhood) {
		h.start(0, "")
		h.start(1, "")
		h.create(0, "test")
		second := h.create(1, "")
		connect := func(nodes ...int) *client.Client {
			o := client.Options{ClusterName: "prod", Dialer: &client.GRPCDialer{Options: []grpc.DialOption{h.DialOption()}}}
			for _, i := range nodes {
				o.Servers = append(o.Servers, h.GRPC(i))
			}
			c, err := client.New(o)
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { c.Close() })
			return c
		}
		put := func(c *client.Client) error {
			_, err := c.Put(t.Context(), "k", []byte("v"))
			return err
		}
		wrong := connect(0)
		_, mapErr := wrong.WaitMap(t.Context())
		for _, err := range []error{put(wrong), mapErr} {
			if !errors.Is(err, client.ErrOtherCluster) || !strings.Contains(err.Error(), `"test", not "prod"`) {
				t.Errorf("got %v, want ErrOtherCluster with both names", err)
			}
		}

		// The second cluster has no name, so it is accepted. The client stays with it when it gets another name.
		mixed := connect(0, 1)
		if err := put(mixed); err != nil || mixed.Map().ClusterID != second.ClusterId {
			t.Fatalf("the client of two clusters got %v, want it to use the second", err)
		}
		if err := h.setName(1, "other"); err != nil {
			t.Fatal(err)
		}
		wait.For(t, "the client sees the name", func() bool { return mixed.Map().ClusterName == "other" })
		if err := put(mixed); err != nil {
			t.Error(err)
		}
		if err := put(connect(1)); !errors.Is(err, client.ErrOtherCluster) {
			t.Errorf("a new client got %v, want ErrOtherCluster", err)
		}
	})
}

// Only a node that may have to apply a request limits its size.
func TestWhoseMemoryLimitsRequests(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		const small, refused = 1, 2
		c.Adjust = func(i int, o *node.Options) {
			if i >= small {
				o.Memory = 128 << 20
			}
			if i == refused {
				o.Name = c.Nodes[0].Name
			}
		}
		c.Bootstrap(2, cluster.Shape{Shards: 4, Replicas: 1, Groups: 2})
		c.Start(c.AddNode())
		kv := c.Client(0)
		value := make([]byte, 18<<20)
		put := func() error {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			_, err := kv.Put(ctx, "k", value)
			return err
		}
		warns := func() bool {
			s, _ := c.StatusAt(0)
			return slices.ContainsFunc(s.GetWarnings(), func(w string) bool {
				return strings.Contains(w, "n2") && strings.Contains(w, "limits requests in the whole cluster to 17")
			})
		}
		wait.For(t, "the status names the small node", warns)
		if c.LeaderOf("k") == small {
			c.MoveShardOf("k")
		}
		if err := put(); err == nil || !strings.Contains(err.Error(), "node n2 with 128") {
			t.Errorf("got %v, want an error that names the small node", err)
		}

		drain := &flotillav1.ChangeClusterRequest_DrainNode{DrainNode: c.ID(small)}
		if _, err := c.ClusterClient(0).ChangeCluster(t.Context(), &flotillav1.ChangeClusterRequest{Change: drain}); err != nil {
			t.Fatal(err)
		}
		wait.For(t, "the warning ends", func() bool { return !warns() })
		time.Sleep(seedRounds)
		wantWords(t, strings.Join(c.Node(refused).WaitingFor(), ""), "registration, which is refused")
		if err := put(); err != nil {
			t.Errorf("beside a drained and a refused node: %v", err)
		}
	})
}

// A node that the cluster has forgotten may still gossip with the cluster's ID.
func TestEtcdMembersAreNodesOfTheMap(t *testing.T) {
	inNeighbourhood(t, 2, func(t *testing.T, h *neighbourhood) {
		adjust := h.Adjust
		h.Adjust = func(i int, o *node.Options) {
			adjust(i, o)
			o.EtcdListen = h.Etcd(i)
		}
		h.start(0, "")
		created := h.create(0, "")
		removed, err := gossip.Start(gossip.Options{
			RandomID: "removed", Listen: h.Gossip(1), Join: []string{h.Gossip(0)}, Network: h.Net.Host(h.Nodes[1].Host),
			Meta: gossip.Meta{Boot: 1, Node: 2, ClusterID: created.ClusterId, Addr: h.GRPC(1), EtcdAddr: h.Etcd(1)},
		})
		if err != nil {
			t.Fatal(err)
		}
		defer removed.Stop()
		time.Sleep(seedRounds)
		list, err := etcdserverpb.NewClusterClient(h.ConnWithTLS(h.Etcd(0), nil)).MemberList(t.Context(), new(etcdserverpb.MemberListRequest))
		if err != nil || len(removed.Members()) != 1 || strings.Contains(list.String(), h.Etcd(1)) {
			t.Errorf("the members are %v (%v), want none at %s", list, err, h.Etcd(1))
		}
	})
}
