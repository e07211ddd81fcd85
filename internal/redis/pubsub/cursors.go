package pubsub

import (
	"context"
	"slices"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
)

// HandleCursors sets the function that looks up this node's SCAN cursors for other nodes; see Cursor. The function
// returns nil for an unknown cursor. HandleCursors must be called before the node starts serving.
func (h *Hub) HandleCursors(find func(id uint64) *flotillav1.Cursor) { h.findCursor = find }

// Self returns this node's ID, or 0 if it has not joined a cluster yet.
func (h *Hub) Self() raft.NodeID {
	_, self := h.options.Identity()
	return self
}

// Cursor fetches a SCAN cursor from the nodes for which mayHave returns true. It returns nil if none of them provides
// it.
func (h *Hub) Cursor(id uint64, mayHave func(raft.NodeID) bool) (cursor *flotillav1.Cursor) {
	q := &flotillav1.GetCursorRequest{Id: id}
	q.ClusterId, _ = h.options.Identity()
	peers := slices.DeleteFunc(slices.Clone(h.peers()), func(p *peer) bool { return !mayHave(p.node) })
	askOthers(h, peers, flotillav1.NewCursorsClient, flotillav1.CursorsClient.GetCursor, q,
		func(r *flotillav1.GetCursorResponse) (isDone bool) {
			cursor = r.GetCursor()
			return cursor != nil
		})
	return cursor
}

// cursorService implements flotillav1.CursorsServer.
type cursorService struct {
	flotillav1.UnimplementedCursorsServer
	hub *Hub
}

func (s cursorService) GetCursor(_ context.Context, q *flotillav1.GetCursorRequest) (
	*flotillav1.GetCursorResponse, error) {
	if cluster, _ := s.hub.options.Identity(); q.GetClusterId() != cluster {
		return nil, errNotForUs
	}
	r := new(flotillav1.GetCursorResponse)
	if s.hub.findCursor != nil {
		r.Cursor = s.hub.findCursor(q.GetId())
	}
	return r, nil
}
