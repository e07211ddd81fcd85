// Package goredis connects go-redis to a cluster of the harness. It is a separate package, because every package
// that uses the types of go-redis takes seconds longer to compile.
package goredis

import (
	"context"
	"net"
	"testing"

	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/maintnotifications"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// DialNode returns a client of a node's Redis port that never sends a command twice. It is closed when the
// test ends.
func DialNode(t testing.TB, c *cluster.Cluster, i int) *redis.Client {
	return DialWithOptions(t, c, redis.Options{Addr: c.RESP(i), TLSConfig: c.TLS})
}

// DialWithOptions is like DialNode, with the given address, login and certificates.
func DialWithOptions(t testing.TB, c *cluster.Cluster, o redis.Options) *redis.Client {
	config := o.TLSConfig
	o.Dialer = func(ctx context.Context, _, addr string) (net.Conn, error) { return c.DialTLS(ctx, addr, config) }
	o.MaxRetries, o.DialTimeout, o.ReadTimeout = -1, wait.Deadline, wait.Deadline
	o.MaintNotificationsConfig = NoMaintenanceNotifications()
	r := redis.NewClient(&o)
	t.Cleanup(func() { r.Close() })
	return r
}

// NoMaintenanceNotifications returns an option that a client needs in virtual time if it opens several connections at
// once. go-redis holds a mutex while it asks the server for these notifications, and virtual time cannot advance while
// another connection waits for that mutex.
func NoMaintenanceNotifications() *maintnotifications.Config {
	return &maintnotifications.Config{Mode: maintnotifications.ModeDisabled}
}
