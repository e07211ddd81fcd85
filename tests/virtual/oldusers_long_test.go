//go:build long

package virtual

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	v1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/raft"
)

// TestLongUsersAtNodesThatAreCutOff cuts off two of five nodes. They have a majority of a data group, but not of the
// config group.
func TestLongUsersAtNodesThatAreCutOff(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(5, cluster.Shape{Shards: 4, Groups: 1})
		s := &scenario{Cluster: c, t: t, key: "k"}
		var minority, majority []int
		configLeader, members := c.Leader(uint64(raft.ConfigGroup)), c.Map().Groups[1].Members
		for i := range c.Nodes {
			isMember := slices.ContainsFunc(members, func(m *v1.GroupMember) bool { return m.NodeId == c.ID(i) })
			if isMember && i != configLeader && len(minority) < 2 {
				minority = append(minority, i)
			} else {
				majority = append(majority, i)
			}
		}
		cut := func() {
			for _, a := range minority {
				for _, b := range majority {
					c.Cut(a, b)
				}
			}
		}
		revoke := func(name string) (unconfirmed []string) {
			r := setUserRequest(name, "off")
			r.Confirm = true
			response, err := v1.NewAccessClient(c.Conn(majority[0])).ChangeAccess(t.Context(), r)
			if err != nil {
				t.Fatal(err)
			}
			return slices.Sorted(slices.Values(response.UnconfirmedNodes))
		}
		admin, cutNode := s.dial(minority[0]), minority[0]
		for _, name := range []string{"first", "second", "keeper"} {
			s.addUser(admin, name)
		}

		if unconfirmed := revoke("first"); len(unconfirmed) > 0 {
			t.Errorf("the nodes %v have not confirmed the change, although all nodes are connected", unconfirmed)
		}
		for i := range c.Nodes {
			s.wantOutcome(connTo(c, i), "first", "after the confirmation", s.logInAndRead(i, "first", s.key), "WRONGPASS")
		}
		cut()
		want := []string{c.Nodes[minority[0]].Name, c.Nodes[minority[1]].Name}
		if got := revoke("second"); !slices.Equal(got, want) {
			t.Errorf("the nodes %v have not confirmed the change, want %v", got, want)
		}
		time.Sleep(3 * failoverMax)
		s.wantOutcome(admin, "keeper", "without rights-timeout", s.logInAndRead(cutNode, "keeper", s.key), "served")
		c.Heal()
		wait.NoError(t, c.CheckSettled)

		const timeout = 5 * time.Second
		c.SetSetting("rights-timeout", timeout.String())
		openConn := connTo(c, cutNode)
		s.mustDo(openConn, "AUTH keeper secret")
		for end := time.Now().Add(2 * timeout); time.Now().Before(end); time.Sleep(callInterval) {
			s.wantOutcome(openConn, "keeper", "while the config group answers", s.read(openConn), "served")
		}
		cut()
		time.Sleep(timeout)
		if err := s.read(openConn); err == nil || !strings.Contains(err.Error(), "rights-timeout") {
			t.Errorf("after rights-timeout a restricted user gets %v, want an error that names the timeout", err)
		}
		s.wantOutcome(admin, "default", "after rights-timeout", s.read(admin), "served")
		rules := fmt.Sprint(s.mustDo(admin, "ACL GETUSER keeper"), s.mustDo(admin, "ACL LIST"))
		if strings.Count(rules, "+get") != 4 {
			t.Errorf("the rules are shown as %s, want +get four times", rules)
		}
		c.Heal()
		wait.WithinPromise(t, 3*failoverMax, func() error { return s.read(openConn) })
	})
}

// TestLongLateMessagesBringNoUserBack delays maps in which a user is enabled, and responses that confirm that a node
// has the latest users. They arrive after the user was revoked, and must not restore its access.
func TestLongLateMessagesBringNoUserBack(t *testing.T) {
	const timeout = 5 * time.Second
	runScenario(t, fault{}, "k", func(s *scenario) {
		s.targetGroup(uint64(raft.ConfigGroup))
		admin, cutNode := s.dial(s.leader), (s.leader+1)%nodes
		s.SetSetting("rights-timeout", timeout.String())
		s.mustDo(admin, "ACL SETUSER app off >secret +ping")
		s.SetDelay(slowLink)
		deliverLateMessages := func(period time.Duration) {
			for _, n := range s.Nodes {
				s.Net.HealAndReplay(n.Host, s.Nodes[cutNode].Host)
				s.Net.HealAndReplay(s.Nodes[cutNode].Host, n.Host)
			}
			for end := time.Now().Add(period); time.Now().Before(end); time.Sleep(slowLink) {
				c := connTo(s.Cluster, cutNode)
				if _, err := c.do("AUTH app secret"); err == nil {
					_, err = c.do("PING")
					if err == nil {
						s.t.Fatalf("the revoked user is served %v after the link is back", period-time.Until(end))
					}
				}
				c.close()
			}
			s.Heal()
		}

		s.Cut(cutNode, s.leader)
		s.mustDo(admin, "ACL SETUSER app on")
		s.mustDo(admin, "ACL SETUSER app off")
		time.Sleep(failoverMax)
		deliverLateMessages(failoverMax)

		s.mustDo(admin, "ACL SETUSER app on")
		// Cut only the links toward the node, so that its own requests still arrive.
		for _, n := range s.Nodes {
			if n != s.Nodes[cutNode] {
				s.Net.Cut(n.Host, s.Nodes[cutNode].Host)
			}
		}
		time.Sleep(timeout / 2)
		s.mustDo(admin, "ACL SETUSER app off")
		time.Sleep(timeout / 2)
		deliverLateMessages(timeout)
	})
}
