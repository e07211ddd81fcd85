//go:build process && long

package process

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/redis/go-redis/v9"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/porttest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// TestSystemTraefik changes the routes of Traefik, which finds its node through Sentinel. Traefik turns keyspace
// notifications on, and reads its keys again only after one. So if an event is lost, a route never changes.
func TestSystemTraefik(t *testing.T) {
	needProgram(t, "traefik")
	runIsolated(t, func(t *testing.T) {
		c := processes.Bootstrap(t, 3, cluster.Shape{Shards: 16})
		master := waitAdvertised(t, c, 0, 1, 2)
		writer := (master + 1) % 3
		proxy := newTraefik(t, c.Redis(writer))
		proxy.setRoute("old", "/first")
		proxy.start(c.FinderAddr(0), c.FinderAddr(1), c.FinderAddr(2))
		proxy.await("/first", http.StatusOK)
		awaitPatternSubscriber(t, c.Redis(master))

		proxy.setRoute("new", "/second")
		proxy.await("/second", http.StatusOK)
		proxy.setRule("new", "/changed")
		proxy.await("/changed", http.StatusOK)
		proxy.await("/second", http.StatusNotFound)

		c.MoveShardOf(traefikRuleKey("new"))
		proxy.setRule("new", "/moved")
		proxy.await("/moved", http.StatusOK)

		// Traefik must go to another node, and get events there from a group with a new leader.
		_, group := c.Locate(traefikRuleKey("new"))
		processes.TransferLeader(c, group, master)
		c.Kill(master)
		proxy.setRule("new", "/killed")
		proxy.await("/killed", http.StatusOK)
		awaitPatternSubscriber(t, c.Redis(waitAdvertised(t, c, c.RunningNodes()...)))
		proxy.setRule("new", "/last")
		proxy.await("/last", http.StatusOK)

		proxy.deleteRoute("old")
		proxy.await("/first", http.StatusNotFound)
	})
}

// awaitPatternSubscriber waits until a client of a node has subscribed to a pattern. Traefik reads its keys without
// waiting for the reply to its subscription, so its routes do not show that it listens.
func awaitPatternSubscriber(t *testing.T, node *redis.Client) {
	t.Helper()
	wait.For(t, "Traefik subscribes", func() bool { return strings.Contains(node.ClientList(t.Context()).Val(), " psub=1 ") })
}

// traefik is a Traefik whose routes all lead to one backend.
type traefik struct {
	t *testing.T
	// store is where the test writes the routes.
	store *redis.Client
	addr  string
}

func newTraefik(t *testing.T, store *redis.Client) *traefik {
	t.Helper()
	backend := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	t.Cleanup(backend.Close)
	p := &traefik{t: t, store: store, addr: fmt.Sprint("127.0.0.1:", porttest.ReserveBlock(t))}
	p.write("SET", "traefik/http/services/backend/loadbalancer/servers/0/url", backend.URL)
	return p
}

func (p *traefik) start(sentinels ...string) {
	p.t.Helper()
	processes.Launch(p.t, "traefik", "traefik", "--global.checknewversion=false", "--global.sendanonymoususage=false",
		"--log.nocolor", "--entrypoints.web.address="+p.addr, "--providers.providersthrottleduration=100ms",
		"--providers.redis.endpoints="+strings.Join(sentinels, ","), "--providers.redis.sentinel.mastername=mymaster")
}

func traefikRuleKey(router string) string    { return "traefik/http/routers/" + router + "/rule" }
func traefikServiceKey(router string) string { return "traefik/http/routers/" + router + "/service" }

func (p *traefik) setRoute(router, path string) {
	p.t.Helper()
	p.write("SET", traefikServiceKey(router), "backend")
	p.setRule(router, path)
}

func (p *traefik) setRule(router, path string) {
	p.t.Helper()
	p.write("SET", traefikRuleKey(router), "Path(`"+path+"`)")
}

func (p *traefik) deleteRoute(router string) {
	p.t.Helper()
	p.write("DEL", traefikRuleKey(router), traefikServiceKey(router))
}

func (p *traefik) write(command ...any) {
	p.t.Helper()
	wait.NoError(p.t, func() error { return p.store.Do(p.t.Context(), command...).Err() })
}

// await waits until Traefik answers a request for a path with a status.
func (p *traefik) await(path string, status int) {
	p.t.Helper()
	wait.NoError(p.t, func() error { return checkHTTPStatus(wait.Deadline, http.MethodGet, "http://"+p.addr+path, "", status) })
}
