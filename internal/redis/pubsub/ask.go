package pubsub

import (
	"bytes"
	"context"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/glob"
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
)

const (
	// queryTimeout is the timeout of a query to other nodes.
	queryTimeout = time.Second
	// queryPause is how long a node is excluded from queries after one has timed out.
	queryPause = queryTimeout
)

// Count returns the number of subscribers of each name, summed over all responsive nodes.
func (h *Hub) Count(space Space, names [][]byte) []uint64 { return h.count(h.peers(), space, names) }

// CountHere is like Count, but considers only this node.
func (h *Hub) CountHere(space Space, names [][]byte) []uint64 { return h.count(nil, space, names) }

func (h *Hub) count(peers []*peer, space Space, names [][]byte) []uint64 {
	counts := make([]uint64, len(names))
	if len(names) == 0 {
		return counts
	}
	q := &flotillav1.GetSubscriptionsRequest{Space: flotillav1.SubscriptionSpace(space), Names: names}
	for _, r := range h.ask(peers, q) {
		for i, n := range r.GetSubscribers() {
			if i < len(counts) {
				counts[i] += n
			}
		}
	}
	return counts
}

// List returns the sorted names that match a pattern and have subscribers at any responsive node. Each node contributes
// up to 8 MiB of names.
func (h *Hub) List(space Space, pattern []byte) [][]byte { return h.list(h.peers(), space, pattern) }

// ListHere is like List, but considers only this node.
func (h *Hub) ListHere(space Space, pattern []byte) [][]byte { return h.list(nil, space, pattern) }

func (h *Hub) list(peers []*peer, space Space, pattern []byte) [][]byte {
	var names [][]byte
	q := &flotillav1.GetSubscriptionsRequest{Space: flotillav1.SubscriptionSpace(space), Pattern: pattern}
	for _, r := range h.ask(peers, q) {
		names = append(names, r.GetNames()...)
	}
	slices.SortFunc(names, bytes.Compare)
	return slices.CompactFunc(names, bytes.Equal)
}

// Receivers counts the subscriptions that would get each message if it was published now.
func (h *Hub) Receivers(messages []keyspace.Message) []int {
	peers := h.interestedPeers(messages)
	var names [Spaces][][]byte
	for _, m := range messages {
		names[spaceOf(&m)] = append(names[spaceOf(&m)], m.Channel)
	}
	if len(names[Channels]) > 0 {
		names[Patterns] = h.list(peers, Patterns, []byte("*"))
	}
	var counts [Spaces][]uint64
	for space := range Spaces {
		counts[space] = h.count(peers, space, names[space])
	}
	receivers := make([]int, len(messages))
	for i, m := range messages {
		space := spaceOf(&m)
		receivers[i] = int(counts[space][0])
		counts[space] = counts[space][1:]
		for j, pattern := range names[Patterns] {
			if space == Channels && glob.Match(pattern, m.Channel) {
				receivers[i] += int(counts[Patterns][j])
			}
		}
	}
	return receivers
}

// interestedPeers returns the other nodes that may have subscribers for one of the messages.
func (h *Hub) interestedPeers(messages []keyspace.Message) []*peer {
	now := time.Now()
	outgoingMessages := make([]outgoing, len(messages))
	for i, m := range messages {
		outgoingMessages[i] = newOutgoing(&flotillav1.Publication{Space: flotillav1.SubscriptionSpace(spaceOf(&m)), Channel: m.Channel})
	}
	return slices.DeleteFunc(slices.Clone(h.peers()), func(p *peer) bool {
		p.mu.Lock()
		defer p.mu.Unlock()
		return !slices.ContainsFunc(outgoingMessages, func(m outgoing) bool { return !p.lease.rulesOut(m, now) })
	})
}

func spaceOf(m *keyspace.Message) Space {
	if m.Shard {
		return ShardChannels
	}
	return Channels
}

// ask queries this node and the given peers. It skips silent peers, which have stopped responding.
func (h *Hub) ask(peers []*peer, q *flotillav1.GetSubscriptionsRequest) []*flotillav1.GetSubscriptionsResponse {
	q.ClusterId, _ = h.options.Identity()
	responses := []*flotillav1.GetSubscriptionsResponse{h.local.answer(q)}
	askOthers(h, peers, flotillav1.NewPubSubClient, flotillav1.PubSubClient.GetSubscriptions, q,
		func(r *flotillav1.GetSubscriptionsResponse) bool {
			responses = append(responses, r)
			return false
		})
	return responses
}

// Script returns the source of a script that another node has in memory, nil if none has it. sha1 is in lower case.
func (h *Hub) Script(sha1 string) (source []byte) {
	q := &flotillav1.GetScriptRequest{Sha1: sha1}
	q.ClusterId, _ = h.options.Identity()
	askOthers(h, h.peers(), flotillav1.NewPubSubClient, flotillav1.PubSubClient.GetScript, q,
		func(r *flotillav1.GetScriptResponse) (isDone bool) {
			source = r.GetSource()
			return len(source) > 0
		})
	return source
}

// askOthers sends a query to all peers that are not silent. It calls onResponse for each response, until onResponse
// returns true. If a peer fails or times out, its response is nil.
func askOthers[C, Q, R any](
	h *Hub, peers []*peer, newClient func(grpc.ClientConnInterface) C,
	rpc func(C, context.Context, *Q, ...grpc.CallOption) (*R, error), q *Q, onResponse func(*R) (isDone bool),
) {
	ctx, cancel := context.WithTimeout(h.ctx, queryTimeout)
	defer cancel()
	peers = slices.DeleteFunc(slices.Clone(peers), (*peer).isSilent)
	answers := make(chan *R, len(peers))
	for _, p := range peers {
		go func() {
			conn, err := p.dial()
			if err != nil {
				answers <- nil
				return
			}
			r, err := rpc(newClient(conn), ctx, q)
			if err != nil {
				r = nil
				// Check the status instead of ctx, which may expire slightly later than the call.
				if status.Code(err) == codes.DeadlineExceeded {
					p.pauseQueries()
				}
			}
			answers <- r
		}()
	}
	for range peers {
		if onResponse(<-answers) {
			return
		}
	}
}

// isSilent reports whether queries should skip the node, because it has stopped acknowledging messages or a recent query
// has timed out.
func (p *peer) isSilent() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.silent || time.Now().Before(p.queriesPausedUntil)
}

// pauseQueries excludes the node from queries until queryPause has passed.
func (p *peer) pauseQueries() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.queriesPausedUntil = time.Now().Add(queryPause)
}
