//go:build process

package upgrade

import (
	"testing"

	"github.com/redis/go-redis/v9"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
	"github.com/flotilla-kv/flotilla/tests/internal/releases"
)

// TestRoll upgrades three nodes from the newest release one by one, and finishes the upgrade. Meanwhile clients of
// that release write continuously, and shards move. No request may fail, nothing may be lost, and all replicas must
// end up equal.
func TestRoll(t *testing.T) {
	newest := releases.Latest()
	r := beginRoll(t, releasedBuild(t, newest), loadProgram(t, newest))
	r.rollTo(currentBuild(t))
	r.MustRun("upgrade", "finish")
	r.check()
}

// rollingUpgrade is a cluster of three nodes under load, whose nodes are restarted one by one with another build.
type rollingUpgrade struct {
	*mixedCluster
	clients   *processes.Process
	redisLoad *redisLoad
	mover     *shardMover
}

func beginRoll(t *testing.T, old build, program string) *rollingUpgrade {
	const shards = 32
	c := newCluster(t, []build{old, old, old}, cluster.Shape{Shards: shards, Groups: 4})
	r := &rollingUpgrade{mixedCluster: c, clients: c.startLoad(program), redisLoad: c.startRedisLoad(), mover: c.startMoves(shards, []uint64{2, 3, 4, 5})}
	r.createUser()
	return r
}

// rollTo restarts the nodes one by one with build b, as docs/upgrading.md describes.
func (r *rollingUpgrade) rollTo(b build) {
	r.t.Helper()
	for i := range r.Nodes {
		r.replace(i, b)
		r.waitHealthy()
		r.checkUser(i)
	}
}

// replace restarts a node. Its Redis client waits meanwhile.
func (r *rollingUpgrade) replace(i int, b build) {
	r.t.Helper()
	r.redisLoad.counters[i].mu.Lock()
	defer r.redisLoad.counters[i].mu.Unlock()
	r.restart(i, b)
	// With TLS, go-redis would notice only at its next command that the node has closed the old connection.
	r.redisLoad.counters[i].client = r.redisLoad.connect(i)
}

func (r *rollingUpgrade) check() {
	r.t.Helper()
	r.mover.end(r.mixedCluster)
	r.redisLoad.check(r.t)
	r.checkLoad(r.clients)
	r.checkReplicasEqual()
	r.MustVerify()
}

func (r *rollingUpgrade) createUser() {
	r.t.Helper()
	if err := r.Redis(0).ACLSetUser(r.t.Context(), "app", "on", ">secret", "~app:*", "+@all").Err(); err != nil {
		r.t.Fatalf("ACL SETUSER: %v", err)
	}
}

// checkUser checks that a node knows the user and enforces its rights.
func (r *rollingUpgrade) checkUser(i int) {
	r.t.Helper()
	app := r.RedisWith(redis.Options{Addr: r.RESP(i), Username: "app", Password: "secret"})
	if ownKeyErr, otherKeyErr := app.Set(r.t.Context(), "app:1", i, 0).Err(), app.Get(r.t.Context(), "other").Err(); ownKeyErr != nil || !redis.HasErrorPrefix(otherKeyErr, "NOPERM") {
		r.t.Errorf("the user at %s: %v for its own key, %v for another; want no error and NOPERM", r.Nodes[i].Name, ownKeyErr, otherKeyErr)
	}
}
