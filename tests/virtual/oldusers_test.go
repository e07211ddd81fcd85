package virtual

import (
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/raft"
)

// usersWaitMax is how long a starting node waits for the latest users (docs/reference/security.md, If a node is cut off).
const usersWaitMax = 2 * time.Second

// TestANodeThatStartsAsksForTheUsers checks that a node does not serve a user that was revoked while the node was
// down. If it cannot reach the config group, it serves after a short wait, unless rights-timeout is set.
func TestANodeThatStartsAsksForTheUsers(t *testing.T) {
	runScenario(t, fault{}, "k", func(s *scenario) {
		s.targetGroup(uint64(raft.ConfigGroup))
		admin, node := s.dial(s.leader), (s.leader+1)%nodes
		logIn := func(name string) (c *conn, err error) {
			c = connTo(s.Cluster, node)
			_, err = c.do("AUTH", name, "secret")
			return c, err
		}
		s.mustDo(admin, "ACL SETUSER keeper on >secret +ping")
		s.addUser(admin, "app")
		s.Kill(node)
		s.mustDo(admin, "ACL SETUSER app off")
		s.SetDelay(slowLink)
		s.Start(node)
		c, err := logIn("app")
		s.wantOutcome(c, "app", "at the start", err, "WRONGPASS")
		s.SetDelay(0)

		// Only the second round runs with rights-timeout.
		for _, want := range []string{"served", "NOPERM"} {
			s.Kill(node)
			s.Isolate(node)
			s.Start(node)
			began := time.Now()
			if c, err = logIn("keeper"); err == nil {
				_, err = c.do("PING")
			}
			s.wantOutcome(c, "keeper", "at a start without the config group", err, want)
			if took := time.Since(began); took > usersWaitMax+callInterval {
				s.t.Errorf("the node has kept a client waiting for %v, want at most %v", took, usersWaitMax+callInterval)
			}
			s.Heal()
			wait.NoError(s.t, s.CheckSettled)
			s.SetSetting("rights-timeout", "1h")
			time.Sleep(changeMax)
		}
	})
}
