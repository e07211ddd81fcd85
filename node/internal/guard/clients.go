package guard

import (
	"crypto/x509"
	"encoding/json"
	"fmt"
	"maps"
	"net"
	"slices"
	"sync"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
)

// The guard lists the clients that have called recently, and the permissions that their calls needed. From this list,
// flotilla access status shows an operator who would be locked out if rights were enforced. These are its limits.
const (
	clientsKept = 7 * 24 * time.Hour
	// clientsMax is the size at which the least recently seen client is evicted.
	clientsMax = 4096
)

// The ports on which a client can be seen.
const (
	portGRPC  = "grpc"
	portRedis = "redis"
)

// certificateUse says whether a certificate is valid for a server too.
type certificateUse uint8

const (
	// useUnknown is the value in stored records that lack this field, and for clients without a certificate.
	useUnknown certificateUse = iota
	useClient
	useServer
	// useNodeHost is a server certificate that names the host of a node.
	useNodeHost
)

// clientKey identifies a client.
type clientKey struct {
	// Port is portGRPC or portRedis.
	Port       string `json:"Door"`
	Name, Host string
	Use        certificateUse `json:",omitempty"`
}

// keyOf returns the key of a client with a certificate.
func keyOf(port string, certificate *x509.Certificate, addr string) clientKey {
	name := certificate.Subject.CommonName
	key := clientKey{Port: port, Name: name[:min(len(name), limits.UserNameBytesMax)], Host: access.HostIn(addr), Use: useClient}
	if access.IsServerCertificate(certificate) {
		key.Use = useServer
	}
	return key
}

// client is a caller that is not a node.
type client struct {
	clientKey
	Needs []permission
	Last  time.Time
}

// clientList is the list of recent clients.
type clientList struct {
	mu    sync.Mutex
	since time.Time
	byKey map[clientKey]client
	// changed is true if the list has changed since the last EncodeClients.
	changed bool
}

func newClients() *clientList {
	return &clientList{since: time.Now(), byKey: make(map[clientKey]client)}
}

// noteCall records that a client has made a call that needs the given permission. It does nothing if that
// permission is empty.
func (l *clientList) noteCall(key clientKey, needed permission) {
	if needed == "" {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	c, known := l.byKey[key]
	if !known && len(l.byKey) >= clientsMax {
		delete(l.byKey, slices.MinFunc(slices.Collect(maps.Values(l.byKey)), func(a, b client) int { return a.Last.Compare(b.Last) }).clientKey)
	}
	if !slices.Contains(c.Needs, needed) {
		c.Needs = append(slices.Clip(c.Needs), needed)
	}
	c.clientKey = key
	c.Last = time.Now()
	l.changed = true
	l.byKey[key] = c
}

// SawUnnamed records a Redis client that acts as the user "default" without a password.
func (g *Guard) SawUnnamed(certificate *x509.Certificate, from net.Addr) {
	if certificate != nil {
		g.clients.noteCall(keyOf(portRedis, certificate, from.String()), needKeys)
	}
}

// clientsRecord is the stored form of a clientList.
type clientsRecord struct {
	Since   time.Time
	Clients []client
}

// storedClients is the content of datadir.ClientsFile. Lenient has the clients that only feature level 9 would refuse. They
// are kept apart, so that they are not mistaken for clients that enforcing rights would refuse.
type storedClients struct {
	clientsRecord
	Lenient []client
}

// takeChanged reports whether the list has changed since the last call.
func (l *clientList) takeChanged() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	changed := l.changed
	l.changed = false
	return changed
}

func (l *clientList) load(all []client) {
	for _, c := range all[:min(len(all), clientsMax)] {
		l.byKey[c.clientKey] = c
	}
}

func (l *clientList) snapshot() clientsRecord {
	l.mu.Lock()
	defer l.mu.Unlock()
	oldest := time.Now().Add(-clientsKept)
	maps.DeleteFunc(l.byKey, func(_ clientKey, c client) bool { return c.Last.Before(oldest) })
	if l.since.Before(oldest) {
		l.since = oldest
	}
	return clientsRecord{l.since, slices.Collect(maps.Values(l.byKey))}
}

// EncodeClients encodes the list of recent clients, to be persisted. It returns nil if nothing has changed since the
// last call.
func (g *Guard) EncodeClients() []byte {
	changed, lenientChanged := g.clients.takeChanged(), g.lenient.takeChanged()
	if !changed && !lenientChanged {
		return nil
	}
	// Marshal cannot fail for these field types.
	encoded, _ := json.Marshal(storedClients{g.clients.snapshot(), g.lenient.snapshot().Clients})
	return encoded
}

// DecodeClients loads a list that EncodeClients has returned. It must be called before the first call arrives.
func (g *Guard) DecodeClients(encoded []byte) error {
	var r storedClients
	if err := json.Unmarshal(encoded, &r); err != nil {
		return err
	}
	g.clients.since = r.Since
	g.clients.load(r.Clients)
	g.lenient.load(r.Lenient)
	return nil
}

// mayBeNode reports whether the client needs no user, provided that a node has its common name.
func (c *client) mayBeNode() bool {
	switch {
	case c.Port == portRedis:
		// This port does not look at the hosts of a certificate.
		return c.Use != useClient
	case c.Use == useUnknown:
		// Release 0.8.0 records the certificate of a node only for init, because it knows no hosts before that.
		return slices.Equal(c.Needs, []permission{needChange})
	}
	return c.Use == useNodeHost
}

func (c *client) toWire() *flotillav1.SeenClient {
	w := &flotillav1.SeenClient{Door: c.Port, Name: []byte(c.Name), Host: c.Host, LastMs: c.Last.UnixMilli(), MayBeNode: c.mayBeNode()}
	if c.Use != useUnknown {
		w.IsServer = new(c.Use != useClient)
	}
	for _, n := range c.Needs {
		w.Needs = append(w.Needs, string(n))
	}
	return w
}

// problemOf returns the reason why a client would be refused if rights were enforced, or "" if it would be admitted.
func problemOf(t *access.Table, c *flotillav1.SeenClient) string {
	u, defaultUser := t.UserOfCommonName(string(c.Name)), t.User(access.Default)
	if c.Door == portRedis && u == defaultUser {
		u = nil
	}
	switch {
	case c.MayBeNode && t.IsNodeName(string(c.Name)):
		return ""
	case u == nil && c.Door == portRedis && defaultUser.On && defaultUser.NoPass && !t.IsDefaultGuarded():
		return ""
	case u == nil && c.Door == portRedis:
		return fmt.Sprintf("it gives no password, and there is no user %q for its certificate", c.Name)
	case u == nil:
		return fmt.Sprintf("there is no user %q", c.Name)
	}
	for _, n := range c.Needs {
		if !slices.Contains(knownNeeds, permission(n)) {
			continue
		}
		if r := checkPermission(u, permission(n), "one of its calls"); r != nil {
			return r.Explain()
		}
	}
	return ""
}

// knownNeeds lists the permissions that this release knows. Other nodes may report others.
var knownNeeds = append(slices.Collect(maps.Values(methods)), needDelUser)
