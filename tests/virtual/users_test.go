package virtual

import (
	"errors"
	"fmt"
	"io"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/raft"
)

// changeMax is how soon all nodes must apply a change to a user: "a change counts at all nodes within a second" in
// docs/reference/security.md, Rules.
const changeMax = time.Second

// revocation is an idempotent command that takes a right from a user.
type revocation struct {
	// command is a format string, with %s for the user.
	command string
	// wantOnOpenConn is the expected outcome of a read on a connection that was already open.
	wantOnOpenConn string
	// wantOnNewConn is the expected outcome when a new client logs in and reads.
	wantOnNewConn string
}

var revocations = []revocation{
	{"ACL SETUSER %s off", "closed", "WRONGPASS"},
	{"ACL SETUSER %s -get", "NOPERM", "NOPERM"},
	{"ACL DELUSER %s", "closed", "WRONGPASS"},
	{"ACL SETUSER %s resetkeys", "NOPERM", "NOPERM"},
	{"ACL SETUSER %s resetpass", "closed", "WRONGPASS"},
}

// TestRevokedUsersAreRefused revokes users' rights before, during and after a fault of the config group's nodes. One
// second after a revocation was acknowledged, all nodes must refuse the users, even on open connections. The victim
// cannot learn of the change during the fault, but must have caught up when it is ready again.
func TestRevokedUsersAreRefused(t *testing.T) {
	// Each user is revoked at one of these offsets from the start of the fault. They are in milliseconds.
	offsets := []time.Duration{-1500, -50, -3, 0, 200, 700, 1500, 2900, 3000, 3100}
	forEachFault(t, "{app}", func(s *scenario) {
		s.targetGroup(uint64(raft.ConfigGroup))
		admin := s.dial(s.leader)
		s.addUser(admin, "keeper")
		for u := range offsets {
			s.addUser(admin, fmt.Sprint("user", u))
		}
		time.Sleep(changeMax)
		openConns := make([][nodes]*conn, len(offsets))
		for u := range offsets {
			for i := range nodes {
				openConns[u][i] = connTo(s.Cluster, i)
				s.mustDo(openConns[u][i], "AUTH", fmt.Sprint("user", u), "secret")
			}
		}

		s.scheduleFault(1500 * time.Millisecond)
		for u, ms := range offsets {
			name, r := fmt.Sprint("user", u), revocations[u%len(revocations)]
			admin := s.dial(s.survivors()[u%len(s.survivors())])
			s.atOffset(ms*time.Millisecond, func() {
				if err := wait.Poll(recoveryMax, func() error { _, err := admin.do(fmt.Sprintf(r.command, name)); return err }); err != nil {
					s.t.Errorf("%s: %v", r.command, err)
				}
				time.Sleep(changeMax)
				for i, c := range openConns[u] {
					if i != s.victim || time.Until(s.faultAt) > callInterval {
						s.clients.Go(func() { s.wantOutcome(c, name, "on an open connection", s.read(c), r.wantOnOpenConn) })
						s.clients.Go(func() { s.wantOutcome(c, name, "as a new client", s.logInAndRead(i, name, s.key), r.wantOnNewConn) })
					}
				}
			})
		}
		for _, i := range s.survivors() {
			c := connTo(s.Cluster, i)
			s.mustDo(c, "AUTH", "keeper", "secret")
			s.every(5*callInterval, func() { s.wantOutcome(c, "keeper", "on an open connection", s.read(c), "served") })
		}
		s.runFault()
		s.finish()
		for i := range nodes {
			c := connTo(s.Cluster, i)
			s.wantKeeperRights(i)
			for u := range offsets {
				name := fmt.Sprint("user", u)
				s.wantOutcome(c, name, "at the end", s.logInAndRead(i, name, s.key), revocations[u%len(revocations)].wantOnNewConn)
			}
		}
	})
}

// TestRightsSurviveAKillOfAllNodes kills all nodes as soon as the last revocation is acknowledged. All revocations
// must survive the restart.
func TestRightsSurviveAKillOfAllNodes(t *testing.T) {
	runScenario(t, fault{}, "{app}", func(s *scenario) {
		admin := s.dial(0)
		s.addUser(admin, "keeper")
		for u, r := range revocations {
			s.addUser(admin, fmt.Sprint("user", u))
			s.mustDo(admin, fmt.Sprintf(r.command, fmt.Sprint("user", u)))
		}
		s.faultAt = time.Now()
		for i := range nodes {
			s.Kill(i)
		}
		for i := range nodes {
			s.Start(i)
		}
		s.Settle()
		for i := range nodes {
			s.wantKeeperRights(i)
			for u, r := range revocations {
				name := fmt.Sprint("user", u)
				s.wantOutcome(connTo(s.Cluster, i), name, "after the restart", s.logInAndRead(i, name, s.key), r.wantOnNewConn)
			}
		}
	})
}

// addUser adds a user that may only read the scenario's key.
func (s *scenario) addUser(admin *conn, name string) {
	s.mustDo(admin, "ACL SETUSER", name, "on >secret +get", "~"+s.key)
}

// wantKeeperRights checks that the user "keeper", whose rights are never revoked, still has exactly its rights at node
// i.
func (s *scenario) wantKeeperRights(i int) {
	c := connTo(s.Cluster, i)
	s.wantOutcome(c, "keeper", "for its key", s.logInAndRead(i, "keeper", s.key), "served")
	s.wantOutcome(c, "keeper", "for another key", s.logInAndRead(i, "keeper", "other"), "NOPERM")
}

func (s *scenario) read(c *conn) error {
	_, err := c.do("GET", s.key)
	return err
}

func (s *scenario) logInAndRead(i int, user, key string) error {
	c := connTo(s.Cluster, i)
	defer c.close()
	_, err := c.do("AUTH", user, "secret")
	if err == nil {
		_, err = c.do("GET", key)
	}
	return err
}

// wantOutcome checks an outcome. want is "served", "closed" or the first word of an error reply.
func (s *scenario) wantOutcome(c *conn, user, situation string, err error, want string) {
	got := "served"
	if r, refused := errors.AsType[refusal](err); refused {
		got, _, _ = strings.Cut(string(r), " ")
	} else if errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET) {
		got = "closed"
	} else if err != nil {
		got = err.Error()
	}
	if got != want {
		s.t.Errorf("user %s at %v %s, %s: got %s, want %s", user, c, situation, s.formatFaultOffset(time.Now()), got, want)
	}
}
