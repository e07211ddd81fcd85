package node

import (
	"runtime"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/ops/debugbundle"
	"github.com/flotilla-kv/flotilla/internal/protocol/mapcodec"
)

// newDiagnostics returns the service behind flotilla debug bundle.
func (n *Node) newDiagnostics() *debugbundle.Server {
	return debugbundle.NewServer(debugbundle.Sources{
		Log:           n.recentLog,
		Metrics:       n.metrics.Gatherer(),
		Options:       n.publicOptions(),
		ConfigRecords: n.ctrl.LocalRecords,
		Map: func() *flotillav1.ShardMap {
			if m := n.ctrl.Maps().Current(); m != nil {
				return mapcodec.Encode(m)
			}
			return nil
		},
	})
}

// publicOptions returns the options that may appear in a bug report. It names each one explicitly, so that a secret
// option that is added later stays out by default.
func (n *Node) publicOptions() map[string]any {
	o := &n.options
	return map[string]any{
		"version":           release(),
		"go":                runtime.Version() + " " + runtime.GOOS + "/" + runtime.GOARCH,
		"name":              o.Name,
		"zone":              o.Zone,
		"data_dir":          o.DataDir,
		"listen":            o.Listen,
		"etcd_listen":       o.EtcdListen,
		"advertised":        n.Addresses(),
		"join":              o.Join,
		"memory_bytes":      n.admission.Budget().Bytes,
		"machine_cores":     runtime.NumCPU(),
		"millicores":        o.Millicores,
		"open_files":        o.OpenFiles,
		"has_tls":           n.security.Files != nil,
		"has_gossip_key":    len(o.GossipKey) > 0,
		"has_resp_password": o.RespPassword != "",
		"has_http_password": o.HTTPPassword != "",
	}
}
