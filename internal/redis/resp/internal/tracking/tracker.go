package tracking

import (
	"slices"
	"strconv"
	"strings"

	"github.com/flotilla-kv/flotilla/internal/keys/reply"
)

// Limits of the prefixes of a client in broadcasting mode.
const (
	prefixesMax    = 256
	prefixBytesMax = 1 << 10
)

// Client is a connection that tracks keys or receives invalidations. A Table calls its methods with its own lock held,
// so they must not block.
type Client interface {
	// Sees reports whether the client may see the name of a key.
	Sees(db int, key []byte) bool
	// AwaitsTrackedReply reports whether a reply that the client may cache has not been written yet.
	AwaitsTrackedReply() bool
	// Closed reports whether the connection has ended.
	Closed() bool
	// Invalidate sends an invalidation for the keys, or for all keys if there are none. redirected is true if the
	// tracker has named the receiver with REDIRECT.
	Invalidate(keys [][]byte, redirected bool)
	// RedirectBroken tells the client that the receiver of its invalidations, which has the given ID, has closed.
	RedirectBroken(id uint64)
}

// Tracker is a client with CLIENT TRACKING ON.
type Tracker struct {
	// Options change only in Table.Set. The goroutine that calls it may read them.
	Options
	// Caching is true if CLIENT CACHING preceded the current command. The table does not use it.
	Caching bool

	client Client
	// id identifies the tracker. IDs are never reused.
	id uint64
	// readDatabases has a bit for each database in which the client has read. It is guarded by Table.mu.
	readDatabases uint64
}

// NewTracker returns a tracker for a client. It takes effect with Table.Set.
func NewTracker(client Client) *Tracker { return &Tracker{client: client} }

// Options are the options of CLIENT TRACKING ON.
type Options struct {
	// RedirectID is the ID of the connection that gets the invalidations, or 0 for the client's own.
	RedirectID uint64
	// Receiver is the connection that gets the invalidations.
	Receiver Client
	// Prefixes has at least one element if Broadcast is true.
	Prefixes []string

	Broadcast, OptIn, OptOut, NoLoop bool
}

// Conflict returns an error line if the options conflict with each other or with those of the existing tracker, which may be nil.
func (o *Options) Conflict(existing *Tracker) (fault string) {
	const offFirst = " before disabling tracking for this client, and then re-enabling it with a different mode."
	var oldPrefixes []string
	if existing != nil {
		oldPrefixes = existing.Prefixes
	}
	switch {
	case !o.Broadcast && len(o.Prefixes) > 0:
		return "ERR PREFIX option requires BCAST mode to be enabled"
	case existing != nil && existing.Broadcast != o.Broadcast:
		return "ERR You can't switch BCAST mode on/off" + offFirst
	case o.Broadcast && (o.OptIn || o.OptOut):
		return "ERR OPTIN and OPTOUT are not compatible with BCAST"
	case o.OptIn && o.OptOut:
		return "ERR You can't specify both OPTIN mode and OPTOUT mode"
	case existing != nil && o.OptIn && existing.OptOut, existing != nil && o.OptOut && existing.OptIn:
		return "ERR You can't switch OPTIN/OPTOUT mode" + offFirst
	case len(oldPrefixes)+len(o.Prefixes) > prefixesMax || slices.ContainsFunc(o.Prefixes, func(p string) bool { return len(p) > prefixBytesMax }):
		return reply.UnsupportedPrefix + "a client may track " + strconv.Itoa(prefixesMax) + " prefixes of up to " + strconv.Itoa(prefixBytesMax) + " bytes"
	}
	for i, prefix := range o.Prefixes {
		for n, other := range slices.Concat(oldPrefixes, o.Prefixes[i+1:]) {
			if !strings.HasPrefix(prefix, other) && !strings.HasPrefix(other, prefix) {
				continue
			}
			origin := "another provided"
			if n < len(oldPrefixes) {
				origin = "an existing"
			}
			return "ERR Prefix '" + prefix + "' overlaps with " + origin + " prefix '" + other + "'. Prefixes for a single client must not overlap."
		}
	}
	return ""
}

// mayBeOvertaken reports whether an invalidation that goes to another connection may arrive before a pending reply. If
// so, the key must stay tracked: the client would cache the value after the invalidation, and needs another one when the
// key changes again.
func (t *Tracker) mayBeOvertaken() bool {
	return t.Receiver != t.client && t.client.AwaitsTrackedReply()
}

// invalidate sends an invalidation for the given keys, or for all keys if none is given.
func (t *Tracker) invalidate(keys ...[]byte) {
	if t.Receiver.Closed() {
		t.client.RedirectBroken(t.RedirectID)
		return
	}
	t.Receiver.Invalidate(keys, t.RedirectID != 0)
}
