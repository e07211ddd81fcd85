package rsm

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	grpcstatus "google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/flotilla-kv/flotilla/raft"
)

const (
	greetingService = "flotilla.rsm.v1.Nodes"
	greetingMethod  = "Greet"

	// greetingWait limits one exchange of greetings.
	greetingWait = 10 * time.Second
	// greetingBytesMax is more than the largest roster needs.
	greetingBytesMax = 2 << 20
)

// greeting is the handshake message with which two nodes compare their rosters, that is, their lists of known nodes. It
// is used as both request and response.
type greeting struct {
	Cluster []byte
	To      raft.NodeID
	Roster  roster
	// Version is the version of the sender's roster. The field Has is the latest version of the recipient's roster that
	// the sender has seen.
	Version, Has uint64
	// Brief is true if the recipient already knows this version of the roster. The field Roster then lists only the
	// sender and the recipient.
	Brief bool
	// Connected lists the nodes to which the sender has a stream. It is empty in a brief greeting.
	Connected []raft.NodeID `json:",omitempty"`
	// Starting is true while the sender is validating its directory. Other nodes do not record it yet, because the
	// directory may be wrong.
	Starting bool
	// Twin is true in a response if the sender is in contact with another process that has the recipient's node ID.
	Twin bool
}

// versions holds the versions of the rosters that two processes have last exchanged. It is zero before the first
// exchange.
type versions struct{ ours, theirs uint64 }

// refusal is an error that keeps two nodes from working together until an operator corrects a mistake.
type refusal struct{ error }

// unreachableError is the error of a greeting that did not reach its node.
type unreachableError struct{ error }

var (
	// errTwin temporarily rejects a process while another one with the same node ID, its twin, is alive. The rejected
	// process gets errIsTwin. If the rejections continue, that process is stopped by its own transport.
	errTwin   = errors.New("another process of that node is running")
	errIsTwin = errors.New("it hears another process of this node")

	errGreetingLate = errors.New("no answer")
)

// greetingServiceDesc describes the gRPC service that handles greetings.
func greetingServiceDesc() *grpc.ServiceDesc {
	handle := func(h any, _ context.Context, decode func(any) error, _ grpc.UnaryServerInterceptor) (any, error) {
		var request wrapperspb.BytesValue
		if err := decode(&request); err != nil {
			return nil, err
		}
		answer, err := h.(*Host).serveGreeting(request.Value)
		return wrapperspb.Bytes(answer), err
	}
	return &grpc.ServiceDesc{
		ServiceName: greetingService,
		HandlerType: (*any)(nil),
		Methods:     []grpc.MethodDesc{{MethodName: greetingMethod, Handler: handle}},
	}
}

// newGreeting returns a greeting for a node. seenVersion is the version of this host's roster that the node has seen,
// or 0.
func (h *Host) newGreeting(to raft.NodeID, seenVersion uint64) *greeting {
	g := &greeting{Cluster: []byte(h.options.Cluster), To: to, Starting: h.peers.isStarting()}
	g.Roster, g.Version = h.stores.identity.copyFor(to, seenVersion)
	g.Brief = g.Version == seenVersion
	if !g.Brief {
		g.Connected = h.peers.connected()
	}
	return g
}

// decodeGreeting refuses a greeting that is malformed, or meant for another node. It drops the records of banned nodes.
func (h *Host) decodeGreeting(b []byte) (*greeting, error) {
	g := new(greeting)
	if len(b) > greetingBytesMax || json.Unmarshal(b, g) != nil {
		return nil, errors.New("cannot decode the greeting")
	}
	err := errors.Join(h.checkParties(string(g.Cluster), g.Roster.Self, g.To), g.Roster.check())
	g.Roster.drop(h.options.Banned)
	return g, err
}

// checkParties refuses a call that is meant for another node, or comes from a banned one.
func (h *Host) checkParties(cluster string, from, to raft.NodeID) error {
	if o := &h.options; cluster != o.Cluster || to != o.Self || from == o.Self {
		return fmt.Errorf("node %d of cluster %q listens at this address", o.Self, o.Cluster)
	}
	if slices.Contains(h.options.Banned, from) {
		return fmt.Errorf("node %d has node %d in its option Banned", to, from)
	}
	return nil
}

// serveGreeting handles a greeting. It returns its roster even to a node that it refuses, so that the caller can detect
// the conflict too.
func (h *Host) serveGreeting(request []byte) ([]byte, error) {
	if err := h.lifetime.enter(); err != nil {
		return nil, err
	}
	defer h.lifetime.leave()
	g, err := h.decodeGreeting(request)
	if err != nil {
		return nil, grpcstatus.Error(codes.FailedPrecondition, err.Error())
	}
	err = h.handleGreeting(g)
	if err != nil {
		g.Has = 0
	}
	answer := h.newGreeting(g.Roster.Self, g.Has)
	answer.Twin = errors.Is(err, errTwin)
	return json.Marshal(answer)
}

// greet exchanges greetings with a node, and returns nil if this host may send to it.
func (h *Host) greet(ctx context.Context, node raft.NodeID, exchanged *versions, options ...grpc.CallOption) error {
	conn, ok := h.transport.Conn(node)
	if !ok {
		return ErrClosed
	}
	ourGreeting := h.newGreeting(node, exchanged.ours)
	ourGreeting.Has = exchanged.theirs
	request, err := json.Marshal(ourGreeting)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, greetingWait)
	defer cancel()
	var answer wrapperspb.BytesValue
	err = conn.Invoke(ctx, "/"+greetingService+"/"+greetingMethod, wrapperspb.Bytes(request), &answer, options...)
	switch s := grpcstatus.Convert(err); s.Code() {
	case codes.OK:
	case codes.FailedPrecondition:
		return h.peers.refuse(node, 0 /* boot */, errors.New(s.Message()))
	case codes.DeadlineExceeded:
		return fmt.Errorf("%w: %s", errGreetingLate, s.Message())
	default:
		return unreachableError{errors.New(s.Message())}
	}
	theirGreeting, err := h.decodeGreeting(answer.Value)
	switch {
	case err != nil:
		return h.peers.refuse(node, 0 /* boot */, err)
	case theirGreeting.Twin:
		h.transport.Ask(node) // Ping the node. The transport ends this process only if its pings are refused.
		return errIsTwin
	}
	*exchanged = versions{ours: ourGreeting.Version, theirs: theirGreeting.Version}
	if err := h.handleGreeting(theirGreeting); err != nil || !ourGreeting.Starting {
		return err
	}
	return errStarting
}

// handleGreeting accepts (admits) the sender's process as a peer, or returns why it cannot. A process is identified by its
// boot number, which grows with each start. It is refused while another process of its node is alive, or if the rosters
// disagree about a node's data directory. If the greeting shows that this host's own directory is wrong, the host stops.
func (h *Host) handleGreeting(g *greeting) error {
	node, sender := g.Roster.Self, g.Roster.ownRecord()
	if g.Brief && h.peers.checkAdmitted(node, sender.Boot) != nil {
		return errNotAdmitted
	}
	if h.stores.identity.mayHaveDir(node, sender.Dir) && (h.probeTwin(node, sender.Boot) || h.hasLiveTwin(node, sender.Boot)) {
		return errTwin
	}
	mayAccept := !g.Starting && !h.peers.isStarting()
	changed, err := h.stores.identity.examine(&g.Roster, mayAccept)
	switch {
	case errors.As(err, new(wrongDirError)):
		h.options.Logger.Error("this node stops", "dir", h.options.Dir, "err", err)
		h.lifetime.fail(fmt.Errorf("%s: %w", h.options.Dir, err))
		return err
	case err != nil:
		return h.peers.refuse(node, sender.Boot, err)
	case !mayAccept:
		if g.Starting {
			delete(g.Roster.Nodes, node)
		}
		if h.peers.isStarting() {
			// Greet the nodes in the sender's roster too. They may know that this host's directory is wrong.
			h.peers.learnAll(&g.Roster)
		}
		return errStarting
	}
	h.peers.admit(node, sender.Addr, sender.Boot)
	for _, thirdNode := range g.Connected {
		// This host may have forgotten the node during a partition.
		record := g.Roster.Nodes[thirdNode]
		h.peers.learn(thirdNode, record.Addr, record.Boot)
	}
	if changed {
		h.peers.announceRoster()
	}
	return nil
}

// hasLiveTwin reports whether another process of a node is alive.
func (h *Host) hasLiveTwin(node raft.NodeID, boot uint64) bool {
	liveness, _ := h.transport.Liveness(node)
	return liveness.Up && liveness.Boot != boot && !h.transport.Leaving(node)
}

// probeTwin reports whether a stream to another process of a node is open. The stream may have outlived a crash, so
// probeTwin pings that process, and ignores it once it stops responding.
func (h *Host) probeTwin(node raft.NodeID, boot uint64) bool {
	s, _ := h.peers.statusOf(node)
	if s.admittedBoot == 0 || s.admittedBoot == boot || h.peers.stream(node) == nil {
		return false
	}
	h.transport.Ask(node)
	return !h.transport.Silent(node) && !h.transport.Leaving(node)
}
