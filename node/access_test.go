package node

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	v1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/node/internal/readiness"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// expectEnforced checks at each port of a node that rights are enforced. The user "app" must be able to write the given
// key, and callers without a user must be refused.
func (s *securedCluster) expectEnforced(n testNode, key string) {
	s.Helper()
	s.expect(s.redis(n.Addresses().RESP, s.certOf("no-user")), "GET "+key, "NOAUTH", "AUTH app wrong", "WRONGPASS", "AUTH app app-pw", "OK",
		"SET "+key+" 1", "OK", "GET other", "NOPERM")
	if _, err := s.client(n, "app").Put(s.Context(), key, nil); err != nil {
		s.Errorf("a Put of the user app at %s: %v", n.options.Name, err)
	}
	if _, err := s.client(n, "no-user").Get(s.Context(), key); !errors.Is(err, client.ErrDenied) {
		s.Errorf("a certificate without a user at %s: got %v, want ErrDenied", n.options.Name, err)
	}
	for login, want := range map[string]int{"": 401, "viewer:viewer-pw": 200} {
		if got := s.browse(n, s.withCerts(), "GET /", login).StatusCode; got != want {
			s.Errorf("the page of %s for %q: %d, want %d", n.options.Name, login, got, want)
		}
	}
}

// TestNodesJoinAnEnforcedCluster checks that new nodes get replicas, and receive the users
// in a snapshot of the config group.
func TestNodesJoinAnEnforcedCluster(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		s := newSecured(t, cl)
		s.createCluster(1 /* nodes */, 1 /* replicas */, 3 /* groups */)
		s.change(enforce(true))
		s.nodes[0].stop()
		first := s.restart(0)
		cl.Settle()
		s.expectEnforced(first, "app:1")

		wait.For(t, "the log of the config group is cut", func() bool { return first.stores.states.Flush() == nil && first.host.Load().Stats().LogCuts > 0 })
		s.add()
		s.add()
		cl.Settle()
		for _, n := range s.nodes[1:] {
			wait.For(t, n.options.Name+" has a replica of a group with keys", func() bool {
				return slices.ContainsFunc(n.ctrl.Maps().Current().Groups, func(g shardmap.Group) bool { return g.ID != raft.ConfigGroup && isVoter(n, g.ID) })
			})
			if stats := n.host.Load().Stats(); int(stats.SnapshotsInstalled) < stats.Groups {
				t.Errorf("%s has got %d snapshots for %d groups: the test proves too little", n.options.Name, stats.SnapshotsInstalled, stats.Groups)
			}
		}

		// The node that receives the call checks that the certificate names the host to register, even if it forwards
		// the call.
		for _, n := range s.nodes {
			newcomer := v1.NewClusterClient(s.dial(n, s.withCerts(s.ca.Node(t, unregisteredHost))))
			_, err := newcomer.Register(t.Context(), &v1.RegisterRequest{RandomId: "x", Name: "x", Addr: first.Addresses().GRPC})
			if status.Code(err) != codes.PermissionDenied || !strings.Contains(err.Error(), "does not name that host") {
				t.Errorf("registering another host at %s: got %v, want a refusal that names the reason", n.options.Name, err)
			}
		}

		first.stop()
		admin := s.redis(s.nodes[1].Addresses().RESP, s.certOf("admin"))
		s.expect(admin, "ACL SETUSER app ~more:*", "OK", "ACL USERS", "admin app backup default off operator viewer", "ACL DRYRUN app GET more:1", "OK")
		s.expect(s.redis(s.nodes[1].Addresses().RESP, s.certOf("no-user")), "PING", "NOAUTH", "AUTH app app-pw", "OK")
	})
}

// TestARemovedNodeLosesItsRights checks that a removed node loses its rights, but still learns
// that it was removed.
func TestARemovedNodeLosesItsRights(t *testing.T) {
	for name, c := range map[string]struct {
		isRunning bool
		gossipKey []byte
	}{
		"running": {isRunning: true},
		"stopped": {},
		// With a key, an address that gossip announces gives the rights of a node.
		"running with a gossip key": {isRunning: true, gossipKey: []byte("0123456789abcdef")},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(t *testing.T, cl *world) {
				s := newSecured(t, cl)
				s.adjust = func(o *Options) { o.GossipKey = c.gossipKey }
				s.createCluster(1 /* nodes */, 1 /* replicas */, 1 /* groups */)
				s.change(enforce(true))
				first, leaver := s.nodes[0], s.add()
				cl.Settle()
				id, asLeaver := uint64(leaver.id()), v1.NewClusterClient(s.dial(first, s.withCerts(s.ca.Node(t, hostOf(leaver)))))
				if _, err := asLeaver.ReplicaState(t.Context(), new(v1.ReplicaStateRequest)); err != nil {
					t.Fatal(err)
				}
				operator := v1.NewClusterClient(s.dial(first, s.certOf("operator")))
				if _, err := operator.ChangeCluster(t.Context(), &v1.ChangeClusterRequest{Change: &v1.ChangeClusterRequest_DrainNode{DrainNode: id}}); err != nil {
					t.Fatal(err)
				}
				wait.For(t, "the node is empty", func() bool { return len(slices.Collect(first.ctrl.Maps().Current().Replicas(raft.NodeID(id)))) == 0 })
				if !c.isRunning {
					leaver.stop()
				}
				wait.For(t, "the node is removed", func() bool {
					_, err := operator.ChangeCluster(t.Context(), &v1.ChangeClusterRequest{Change: &v1.ChangeClusterRequest_RemoveNode{RemoveNode: id}})
					return err == nil
				})
				wait.For(t, "it has lost its rights", func() bool {
					_, err := asLeaver.ReplicaState(t.Context(), new(v1.ReplicaStateRequest))
					return status.Code(err) == codes.PermissionDenied
				})
				if !c.isRunning {
					leaver = s.restart(1)
				}
				wait.For(t, "the node learns that it was removed", func() bool { return len(leaver.Failed()) > 0 })
				if removed, err := leaver.IsRemoved(t.Context()), cl.WaitFailure(1); !removed || !errors.Is(err, shardctrler.ErrNodeRemoved) {
					t.Errorf("the node ends with %v, want a confirmed removal", err)
				}
				if !leaver.users.Table().Enforced {
					t.Error("the node has forgotten that rights are enforced")
				}
			})
		})
	}
}

// TestNodesMoveUnderEnforcement checks that a single node can restart on another host while rights are enforced.
// If gossip has a key, all nodes can do so at once.
func TestNodesMoveUnderEnforcement(t *testing.T) {
	for movedNodes, key := range map[int][]byte{1: nil, 3: []byte("0123456789abcdef")} {
		t.Run(fmt.Sprint("moved=", movedNodes), func(t *testing.T) {
			inWorld(t, func(t *testing.T, cl *world) {
				s := newSecured(t, cl)
				s.adjust = func(o *Options) { o.GossipKey = key }
				s.createCluster(3 /* nodes */, 3 /* replicas */, 2 /* groups */)
				s.change(enforce(true))
				for _, n := range s.nodes[:movedNodes] {
					n.stop()
					cl.relocate(n.index)
				}
				for i := range movedNodes {
					s.restart(i)
				}
				cl.Settle()
				for _, n := range s.nodes {
					wait.For(t, n.options.Name+" knows the new addresses", func() bool {
						return !slices.ContainsFunc(s.nodes, func(other testNode) bool {
							listed, _ := n.ctrl.Maps().Current().Node(other.id())
							return listed.Addr != other.Addresses().GRPC
						})
					})
				}
				s.expectEnforced(s.nodes[0], "app:1")
			})
		})
	}
}

// Gossip without a key proves nothing, so an address that it announces gives no rights.
func TestGossipWithoutAKeyGrantsNoNodeRights(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		s := newSecured(t, cl)
		s.createCluster(2 /* nodes */, 1 /* replicas */, 1 /* groups */)
		n := s.nodes[0]
		wait.For(t, "gossip has the other node", func() bool { members := n.gossip.Members(); return len(members) == 1 && members[0].Node != 0 })
		if addrs := n.gossipedAddresses(n.ctrl.Maps().Current()); len(addrs) > 0 {
			t.Errorf("the gossiped addresses %v count as those of nodes, want none", addrs)
		}
	})
}

// changeTimeMax is how long a change of users may take to apply on all nodes, as docs/reference/security.md
// promises.
const changeTimeMax = time.Second

// TestRevokedRightsApplyAtEveryPortOfEveryNode revokes the rights of a user that has connections and blocked calls open
// at each port of each node. One node has no replica of the config group.
func TestRevokedRightsApplyAtEveryPortOfEveryNode(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		s := newSecured(t, cl)
		s.createCluster(4 /* nodes */, 3 /* replicas */, 2 /* groups */)
		if !slices.ContainsFunc(s.nodes, func(n testNode) bool { return !isVoter(n, raft.ConfigGroup) }) {
			t.Fatal("all nodes have the config group")
		}
		s.change(enforce(true))
		s.change(setUser("app", "+flotilla|status"))
		admin := s.redis(s.nodes[1].Addresses().RESP, s.certOf("admin"))
		waitsForRefusal := make(map[string]func() bool) // Each function waits until the change has taken effect.
		for _, n := range s.nodes {
			where := fmt.Sprintf(" at %s (config group: %v)", n.options.Name, isVoter(n, raft.ConfigGroup))
			connect := func() redisConn { return s.redis(n.Addresses().RESP, s.certOf("app")) }
			plain, blocked, subscriber, c := connect(), connect(), connect(), s.client(n, "app")
			s.expect(plain, "SET app:1 1", "OK")
			waitsForRefusal["Redis connection"+where] = func() bool {
				return readiness.PollUntil(t.Context(), func() bool { return plain.do("GET app:1") != "1" }) == nil && strings.HasPrefix(plain.do("GET app:1"), "NOPERM")
			}
			blocked.send("BLPOP app:list 0")
			localAdmin := s.redis(n.Addresses().RESP, s.certOf("admin"))
			wait.For(t, "BLPOP blocks", func() bool { return strings.Contains(localAdmin.do("INFO clients"), "blocked_clients:1") })
			waitsForRefusal["BLPOP"+where] = func() bool { return strings.HasPrefix(blocked.next(), "NOPERM") }
			s.expect(subscriber, "SUBSCRIBE app:news", "subscribe")
			waitsForRefusal["subscription"+where] = func() bool { return subscriber.next() == replyClosed }
			ctx, cancel := context.WithTimeout(t.Context(), 2*responseTimeout)
			defer cancel()
			waitsForRefusal["Go client"+where] = func() bool {
				return readiness.PollUntil(ctx, func() bool { _, err := c.Get(ctx, "app:1"); return errors.Is(err, client.ErrDenied) }) == nil
			}
			watch, err := c.Watch(ctx, "app:"+n.options.Name)
			if err != nil {
				t.Fatal(err)
			}
			waitsForRefusal["watch"+where] = func() bool {
				for {
					if _, err := watch.Next(ctx); err != nil {
						return errors.Is(err, client.ErrDenied)
					}
				}
			}
			page := s.browse(n, s.withCerts(), "GET /console/live", "app:app-pw")
			waitsForRefusal["page"+where] = func() bool { _, err := io.Copy(io.Discard, page.Body); return err == nil && page.StatusCode == 200 }
		}

		began := time.Now()
		var waiting sync.WaitGroup
		for what, waitForRefusal := range waitsForRefusal {
			waiting.Go(func() {
				if isRefused, took := waitForRefusal(), time.Since(began); !isRefused || took > changeTimeMax {
					t.Errorf("%s: refused is %v after %v, want a refusal within a second", what, isRefused, took)
				} else {
					t.Logf("%s: refused after %v", what, took.Round(time.Millisecond))
				}
			})
		}
		s.expect(admin, "ACL SETUSER app resetkeys resetchannels -flotilla|status", "OK")
		waiting.Wait()
		s.expect(admin, "RPUSH app:list x", "1", "LPOP app:list", "x")
	})
}

// TestRightsWithoutTheConfigGroup checks that rights stay the same if the config group
// loses its majority, even after a restart.
func TestRightsWithoutTheConfigGroup(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		s := newSecured(t, cl)
		s.createCluster(3 /* nodes */, 1 /* replicas */, 3 /* groups */)
		s.change(enforce(true))
		// The last node must be the only member of a group.
		lastNode, key := s.nodes[2], ""
		wait.For(t, "the last node has a shard", func() bool {
			m := lastNode.ctrl.Maps().Current()
			for i := range 100 {
				key = fmt.Sprint("app:", i)
				_, assignment := m.Owner([]byte(key))
				g, _ := m.Group(assignment.Group)
				if st, _ := lastNode.host.Load().Status(g.ID); st.Role == raft.Leader && !slices.ContainsFunc(g.Members, func(m shardmap.Member) bool { return m.Node != lastNode.id() }) {
					return true
				}
			}
			return false
		})
		cl.Kill(0)
		cl.Kill(1)
		for _, isRestarted := range []bool{false, true} {
			if isRestarted {
				lastNode.stop()
				lastNode = s.restart(2)
			}
			s.expectEnforced(lastNode, key)
			admin := v1.NewAccessClient(s.dial(lastNode, s.certOf("admin")))
			if users, err := admin.GetUsers(t.Context(), new(v1.GetUsersRequest)); len(users.GetUsers()) != len(usualUsers)+1 {
				t.Errorf("the users are %v (%v), want the usual ones and default", users, err)
			}
			if record, err := admin.GetAccessRecord(t.Context(), new(v1.GetAccessRecordRequest)); len(record.GetSilentNodes()) != 2 || len(record.GetRefusals()) == 0 {
				t.Errorf("the access record is %v (%v), want two silent nodes and some refusals", record, err)
			}
		}
	})
}

// TestOrdersNameTheirUser gives orders (changes of the cluster or of its users) at each node, so that most
// are forwarded to the leader of the config group. The events must still name the user that gave the order.
func TestOrdersNameTheirUser(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		s := newSecured(t, cl)
		s.createCluster(3 /* nodes */, 3 /* replicas */, 1 /* groups */)
		s.change(enforce(true))
		s.change(setUser("keeper", "on +acl"))
		forged := metadata.AppendToOutgoingContext(t.Context(), access.NameHeader, "somebody-else")
		want := make(map[string]string)
		for _, n := range s.nodes {
			name := n.options.Name
			if _, err := v1.NewAccessClient(s.dial(n, s.certOf("admin"), grpc.WithUserAgent(wire.NodeAgent))).ChangeAccess(forged, setUser("grpc-"+name, "on")); err != nil {
				t.Fatal(err)
			}
			s.expect(s.redis(n.Addresses().RESP, s.certOf("keeper")), "ACL SETUSER redis-"+name+" on", "OK")
			want["user grpc-"+name], want["user redis-"+name] = "admin", "keeper"
			_, err := v1.NewClusterClient(s.dial(n, s.certOf("operator"))).ChangeCluster(forged, &v1.ChangeClusterRequest{Change: &v1.ChangeClusterRequest_AddGroups{AddGroups: 1}})
			if err != nil {
				t.Fatal(err)
			}
		}
		events, err := v1.NewClusterClient(s.dial(s.nodes[2], s.certOf("viewer"))).ListEvents(t.Context(), new(v1.ListEventsRequest))
		if err != nil {
			t.Fatal(err)
		}
		// The user admin has run init, which has created that user.
		want["cluster"], want["user admin"] = "admin", "admin"
		got, operatorEvents := make(map[string]string), 0
		for _, e := range events.Events {
			if e.User == "operator" {
				operatorEvents++
			} else if e.User != "" {
				got[e.Subject] = e.User
			}
		}
		if !maps.Equal(got, want) || operatorEvents < len(s.nodes) {
			t.Errorf("the authors are %v, want %v; %d events name the operator, who gave %d orders", got, want, operatorEvents, len(s.nodes))
		}
	})
}

// TestTheRecordOfClients checks that a node still knows its recent clients after a restart, that it
// does not list other nodes as clients, and that refusals are counted.
func TestTheRecordOfClients(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		s := newSecured(t, cl)
		s.createCluster(2 /* nodes */, 1 /* replicas */, 1 /* groups */)
		s.change(enforce(false))
		n := s.nodes[1]
		for _, name := range []string{"app", "no-user"} {
			if _, err := s.client(n, name).Put(t.Context(), "app:1", nil); err != nil {
				t.Fatal(err)
			}
		}
		v1.NewClusterClient(s.dial(n, s.certOf("viewer"))).CancelMove(t.Context(), new(v1.CancelMoveRequest))
		s.expect(s.redis(n.Addresses().RESP, s.certOf("old")), "GET other", "(nil)", "AUTH app wrong", "WRONGPASS")
		s.expect(s.redis(n.Addresses().RESP, s.certOf("app")), "GET other", "NOPERM", "GET another", "NOPERM", "PUBLISH other x", "NOPERM")

		metrics, _ := io.ReadAll(s.browse(n, s.withCerts(), "GET /metrics", "").Body)
		for reason, count := range map[string]int{"auth": 1, "channel": 1, "command": 1, "database": 0, "key": 2} {
			if line := fmt.Sprintf("flotilla_access_refusals_total{reason=%q} %d\n", reason, count); !strings.Contains(string(metrics), line) {
				t.Errorf("the metrics lack %s", line)
			}
		}

		n.stop()
		s.restart(1)
		admin, record := v1.NewAccessClient(s.dial(s.nodes[0], s.certOf("admin"))), new(v1.AccessRecord)
		wait.For(t, "both nodes respond", func() bool {
			var err error
			record, err = admin.GetAccessRecord(t.Context(), &v1.GetAccessRecordRequest{Clients: true})
			return err == nil && len(record.SilentNodes) == 0
		})
		refused := make(map[string]bool)
		for _, c := range record.Clients {
			refused[c.Door+" "+string(c.Name)] = c.Problem != ""
		}
		if want := map[string]bool{"grpc admin": false, "grpc app": false, "grpc no-user": true, "redis old": true}; !maps.Equal(refused, want) {
			t.Errorf("refused if rights are enforced: %v, want %v", refused, want)
		}
	})
}

// In TestAHeldCommandIsCheckedAgain, CLIENT PAUSE holds a command that was allowed when it arrived. The user loses its
// rights during the pause, so the command must be refused afterwards.
func TestAHeldCommandIsCheckedAgain(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		s := newSecured(t, cl)
		s.createCluster(1 /* nodes */, 1 /* replicas */, 1 /* groups */)
		addr := s.nodes[0].Addresses().RESP
		admin, app := s.redis(addr, s.certOf("admin")), s.redis(addr, s.certOf("app"))
		s.expect(admin, "CLIENT PAUSE 60000 WRITE", "OK")
		s.expect(app, "PING\r\nSET app:1 1", "PONG")
		s.change(setUser("app", "resetkeys"))
		s.expect(admin, "CLIENT UNPAUSE", "OK")
		if got := app.next(); !strings.HasPrefix(got, "NOPERM") {
			t.Errorf("the command that was held got %s, want NOPERM", got)
		}
		s.expect(admin, "GET app:1", "(nil)")
	})
}
