//go:build process

package upgrade

import (
	"strings"
	"testing"

	"github.com/redis/go-redis/v9"

	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
	"github.com/flotilla-kv/flotilla/tests/internal/releases"
)

// TestRoll upgrades three nodes of the newest release one by one, and finishes the upgrade. Clients of
// the release write all the time, and shards move. No request fails, nothing is lost, and in the end
// all replicas hold the same. Before that, the present client uses the nodes of the release.
func TestRoll(t *testing.T) {
	newest := releases.All[len(releases.All)-1]
	r := beginRoll(t, released(t, newest), loadProgram(t, newest))
	r.laneKeepsOrder()
	r.rollTo(present(t))
	r.finish()
	r.judge()
}

// roll is a cluster of three nodes under load.
type roll struct {
	*mixedCluster
	clients *processes.Process
	doors   *redisLoad
	moving  *moves
	hasUser bool
}

// usersLevel is the feature level that has brought users.
const usersLevel = protocol.Level3

func beginRoll(t *testing.T, old build, program string) *roll {
	const shards = 32
	c := newCluster(t, []build{old, old, old}, cluster.Shape{Shards: shards, Groups: 4})
	r := &roll{mixedCluster: c, clients: c.startLoad(program), doors: c.startRedisLoad(), moving: c.startMoves(shards, []uint64{2, 3, 4, 5})}
	if old.level >= usersLevel {
		r.createUser()
	}
	return r
}

// rollTo restarts one node after the other with a build, as docs/upgrading.md says.
func (r *roll) rollTo(b build) {
	r.t.Helper()
	for i := range r.Nodes {
		r.replace(i, b)
		r.waitHealthy()
		switch {
		case r.hasUser:
			r.userWorks(i)
		case b.level >= usersLevel:
			r.noUsersYet(i)
		}
	}
}

// replace restarts a node. Its Redis client waits meanwhile.
func (r *roll) replace(i int, b build) {
	r.t.Helper()
	r.doors.doors[i].using.Lock()
	defer r.doors.doors[i].using.Unlock()
	r.restart(i, b)
}

// finish finishes the upgrade. From then on there can be users.
func (r *roll) finish() {
	r.t.Helper()
	r.Must("upgrade", "finish")
	if !r.hasUser {
		r.createUser()
	}
}

func (r *roll) judge() {
	r.t.Helper()
	r.moving.end(r.mixedCluster)
	r.doors.judge(r.t)
	r.judgeLoad(r.clients)
	r.sameReplicas()
	r.MustVerify()
}

func (r *roll) createUser() {
	r.t.Helper()
	if err := r.Redis(0).ACLSetUser(r.t.Context(), "app", "on", ">secret", "~app:*", "+@all").Err(); err != nil {
		r.t.Fatalf("ACL SETUSER: %v", err)
	}
	r.hasUser = true
}

// userWorks requires that a node knows the user and its rights.
func (r *roll) userWorks(i int) {
	r.t.Helper()
	app := r.RedisWith(redis.Options{Addr: r.RESP(i), Username: "app", Password: "secret"})
	if own, other := app.Set(r.t.Context(), "app:1", i, 0).Err(), app.Get(r.t.Context(), "other").Err(); own != nil || !redis.HasErrorPrefix(other, "NOPERM") {
		r.t.Errorf("the user at %s: %v for its own key, %v for another", r.Nodes[i].Name, own, other)
	}
}

// noUsersYet requires that a new node tells what to do first, whichever build leads the config group.
func (r *roll) noUsersYet(i int) {
	r.t.Helper()
	err := r.Redis(i).ACLSetUser(r.t.Context(), "app", "on").Err()
	if err == nil || !strings.Contains(err.Error(), "run flotilla upgrade finish") {
		r.t.Errorf("ACL SETUSER at %s before the upgrade is finished: %v", r.Nodes[i].Name, err)
	}
}
