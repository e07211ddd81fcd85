package tlsfiles

import (
	"context"
	"crypto/x509"
	"fmt"
	"slices"
)

// Other nodes know a node by the common name of its certificate. So a node registers a new name before it shows it, and
// keeps the earlier ones, which its open connections have shown.

// namesMax limits the names in use. At the limit, the connections that have shown the oldest are closed.
const namesMax = 4

// Cluster is what Files.Watch needs from the cluster of a node.
type Cluster struct {
	// IsNode tells which callers of the gRPC port are no clients.
	IsNode func(*x509.Certificate) bool
	// Register makes the other nodes accept these common names.
	Register func(ctx context.Context, names []string) error
}

// Names returns the common names of the certificates that connections may have shown, oldest first. It is meant
// for nodes, which set Options.Host.
func (f *Files) Names() []string { return *f.names.Load() }

// mayUseName reports whether files with this common name may come into use. If not, it leaves the name for Watch to
// register. The caller must hold f.mu.
func (f *Files) mayUseName(name string) bool {
	if f.options.Host == "" || slices.Contains(f.Names(), name) {
		return true
	}
	f.wantedName = &name
	return false
}

// registerWantedName registers the name of the files on disk, if they wait for that, and then loads them.
func (f *Files) registerWantedName(ctx context.Context, cluster Cluster) {
	f.mu.Lock()
	wanted := f.wantedName
	f.mu.Unlock()
	if wanted == nil {
		return
	}
	err := cluster.Register(ctx, append(slices.Clip(f.Names()), *wanted))
	f.mu.Lock()
	if err != nil {
		f.setLoadError(fmt.Errorf("--tls-cert has the new common name %q, which the cluster has not accepted: %w", *wanted, err))
		f.mu.Unlock()
		return
	}
	// The name in use moves to the end too, so that it is not the one to be dropped.
	inUse := f.current.Load().leaf.Subject.CommonName
	names := append(slices.DeleteFunc(slices.Clone(f.Names()), func(name string) bool { return name == inUse }), inUse, *wanted)
	names = names[max(0, len(names)-namesMax):]
	f.names.Store(&names)
	f.reload(f.now())
	f.mu.Unlock()
	f.closeRevoked()
	f.peers.closeIf(func(p *peer) bool { return p.kind == peerServer && !slices.Contains(names, p.ownName) })
}
