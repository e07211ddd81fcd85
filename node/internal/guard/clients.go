package guard

import (
	"encoding/json"
	"fmt"
	"maps"
	"net"
	"slices"
	"sync"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/limits"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
)

// Limits of the record of clients.
const (
	clientsKept = 7 * 24 * time.Hour
	clientsMax  = 4096 // then the one that was seen longest ago is forgotten
)

// Where a client has called.
const (
	doorGRPC  = "grpc"
	doorRedis = "redis"
)

// clientKey tells clients apart.
type clientKey struct{ Door, Name, Host string }

// client is a caller that is not a node.
type client struct {
	clientKey
	Needs []need
	Last  time.Time
}

// clients are the callers of the last days.
type clients struct {
	mu      sync.Mutex
	since   time.Time
	byKey   map[clientKey]client
	changed bool // since they were last encoded
}

func newClients() *clients { return &clients{since: time.Now(), byKey: make(map[clientKey]client)} }

// saw records a call, unless it needs "".
func (all *clients) saw(door, name, addr string, n need) {
	if n == "" {
		return
	}
	host, _, _ := net.SplitHostPort(addr)
	key := clientKey{door, name[:min(len(name), limits.UserNameBytesMax)], host}
	all.mu.Lock()
	defer all.mu.Unlock()
	c, known := all.byKey[key]
	if !known && len(all.byKey) >= clientsMax {
		delete(all.byKey, slices.MinFunc(slices.Collect(maps.Values(all.byKey)), func(a, b client) int { return a.Last.Compare(b.Last) }).clientKey)
	}
	if !slices.Contains(c.Needs, n) {
		c.Needs = append(slices.Clip(c.Needs), n)
	}
	c.clientKey, c.Last, all.changed = key, time.Now(), true
	all.byKey[key] = c
}

// SawUnnamed records a Redis client that works as default without a password.
func (g *Guard) SawUnnamed(certificateName string, from net.Addr) {
	if g.options.TLS {
		g.clients.saw(doorRedis, certificateName, from.String(), needKeys)
	}
}

// record is the stored form of clients.
type record struct {
	Since   time.Time
	Clients []client
}

func (all *clients) record() record {
	all.mu.Lock()
	defer all.mu.Unlock()
	oldest := time.Now().Add(-clientsKept)
	maps.DeleteFunc(all.byKey, func(_ clientKey, c client) bool { return c.Last.Before(oldest) })
	if all.since.Before(oldest) {
		all.since = oldest
	}
	return record{all.since, slices.Collect(maps.Values(all.byKey))}
}

// EncodeClients returns the record of clients for the next start, nil if it has not changed since the last call.
func (g *Guard) EncodeClients() []byte {
	g.clients.mu.Lock()
	changed := g.clients.changed
	g.clients.changed = false
	g.clients.mu.Unlock()
	if !changed {
		return nil
	}
	encoded, _ := json.Marshal(g.clients.record()) // plain fields
	return encoded
}

// DecodeClients continues a record that EncodeClients has returned. It must be called before the first call arrives.
func (g *Guard) DecodeClients(encoded []byte) error {
	var r record
	if err := json.Unmarshal(encoded, &r); err != nil {
		return err
	}
	g.clients.since = r.Since
	for _, c := range r.Clients[:min(len(r.Clients), clientsMax)] {
		g.clients.byKey[c.clientKey] = c
	}
	return nil
}

func (c *client) toWire() *flotillav1.SeenClient {
	w := &flotillav1.SeenClient{Door: c.Door, Name: []byte(c.Name), Host: c.Host, LastMs: c.Last.UnixMilli()}
	for _, n := range c.Needs {
		w.Needs = append(w.Needs, string(n))
	}
	return w
}

// problemOf says why a client is refused if rights are enforced, "" if it is not.
func problemOf(t *access.Table, c *flotillav1.SeenClient) string {
	u, standard := t.User(string(c.Name)), t.User(access.Default)
	if u != nil && (u.Revision == 0 || c.Door == doorRedis && u == standard) {
		u = nil
	}
	switch {
	case u == nil && c.Door == doorRedis && standard.Revision != 0 && t.Accepts(standard, access.Password{}):
		return ""
	case u == nil && c.Door == doorRedis:
		return fmt.Sprintf("it gives no password, and there is no user %q for its certificate", c.Name)
	case u == nil:
		return fmt.Sprintf("there is no user %q", c.Name)
	}
	for _, n := range c.Needs {
		if !slices.Contains(knownNeeds, need(n)) {
			continue
		}
		if r := permit(u, need(n), "one of its calls"); r != nil {
			return r.Explain()
		}
	}
	return ""
}

// knownNeeds are those of this release.
var knownNeeds = append(slices.Collect(maps.Values(methods)), needDelUser)
