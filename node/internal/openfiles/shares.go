package openfiles

import "github.com/flotilla-kv/flotilla/node/internal/relay"

// Shares divides the files that the process may have open. If a store cannot open a file, the
// node stops, so clients must not use all of them. The rest is for the node's logs and its
// connections to other nodes.
type Shares struct {
	Stores int
	// Archives is the number of log segments that may be kept for archives.
	Archives int
	// Relayed is the number of connections that may be relayed for other nodes.
	Relayed int
	ClientLimits
}

// ClientLimits holds the number of connections that is guaranteed to each port.
type ClientLimits struct {
	GRPC, RESP, HTTP, Etcd int
	// Spare is how many further connections the gRPC port and the etcd port can have together.
	Spare int
}

// ShareWithEtcd returns the limits for a node with an etcd port. The RESP port gives up half of its connections. These
// and the connections of the gRPC port form one pool for gRPC and etcd, because often only one of the two is in heavy
// use. Each of the two ports is guaranteed a twelfth of that pool.
func (c ClientLimits) ShareWithEtcd() ClientLimits {
	shared := c.GRPC + c.RESP/2
	guaranteed := shared / 12
	return ClientLimits{GRPC: guaranteed, RESP: c.RESP / 2, HTTP: c.HTTP, Etcd: guaranteed, Spare: shared - 2*guaranteed}
}

// Limits of Shares.
const (
	Min              = 200 // Pebble needs at least 64.
	storeFilesMax    = 4096
	portClientsMax   = 10_000
	browserClientMax = 1000
)

// Divide gives a quarter of the files to the stores and half of them to clients.
func Divide(limit int) Shares {
	half := max(limit, Min) / 2
	return Shares{
		Stores:       min(half/2, storeFilesMax),
		Archives:     half / 8,
		Relayed:      min(half/10, relay.DefaultRelayedMax),
		ClientLimits: ClientLimits{GRPC: min(half*9/20, portClientsMax), RESP: min(half*9/20, portClientsMax), HTTP: min(half/10, browserClientMax)},
	}
}
