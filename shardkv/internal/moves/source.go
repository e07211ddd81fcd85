package moves

import (
	"fmt"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
	"github.com/flotilla-kv/flotilla/shardkv/internal/wireform"
)

// Size of the pages that the target of a move asks for.
const (
	PageBytesDefault = 256 << 10
	// pageBytesMax may be exceeded by the last item of a page.
	pageBytesMax = 4 << 20
	// The source adds no further page to a response that has reached responseBytesMax or responsePagesMax.
	responseBytesMax = 12 << 20
	responsePagesMax = responseBytesMax / PageBytesDefault
	// touchBytes is the least that a touch takes of the credit. Those of a hot key take time to read, but add no item.
	touchBytes = 64
)

// Source builds the responses of a group that a shard is leaving. It reads batches (pages) of the shard's data, or of its
// recorded changes (touches), from a snapshot of the store. A request's credit is how many bytes of pages it allows.
type Source struct {
	*statestore.View
	// Export is nil if the shard is not being exported.
	Export *machine.ExportStatus
	// TimeSinceHandOff is sent to the target, which computes from it how long no group has served the shard.
	TimeSinceHandOff time.Duration
	// CreditBytes is the part of the request's credit that the node's memory and pace allow.
	CreditBytes int
}

// ReadPages returns the page that follows the given position, and further ones within the credit. touches is the number
// of changes that they cover.
func (s *Source) ReadPages(q *flotillav1.PullRequest, position []byte) (r *flotillav1.PullResponse, touches int, err error) {
	r, touches, err = s.readPage(q, position)
	if err != nil || r.GetCode() != flotillav1.Code_OK || q.GetWant() == flotillav1.PullRequest_WANT_HAND_OFF {
		return r, touches, err
	}
	bytesLeft := min(s.CreditBytes, responseBytesMax) - max(PageBytes(r), touches*touchBytes)
	for last := r; !last.GetDone() && bytesLeft > 0 && 1+len(r.Further) < responsePagesMax; {
		page, pageTouches, err := s.readPage(q, last.GetTo())
		if err != nil {
			return nil, 0, err
		}
		if PageBytes(page) > responseBytesMax {
			break // The largest item fits into a message only by itself.
		}
		last.Handed = nil // It may be large, and only the last page needs it.
		r.Further = append(r.Further, page)
		touches += pageTouches
		bytesLeft -= max(PageBytes(page), pageTouches*touchBytes)
		last = page
	}
	return r, touches, nil
}

// readPage returns the page that follows the given position. touches is the number of changes that the page covers.
func (s *Source) readPage(q *flotillav1.PullRequest, position []byte) (r *flotillav1.PullResponse, touches int, err error) {
	shard := shardmap.ShardID(q.GetShard())
	record, err := machine.ReadShard(s.View, shard)
	if err != nil {
		return nil, 0, err
	}
	group, err := machine.ReadGroup(s.View)
	if err != nil {
		return nil, 0, err
	}
	isSource := record.State == machine.ShardExporting || record.State == machine.ShardHandedOff
	if record.Migration != machine.MigrationID(q.GetMigration()) || !isSource {
		r, err = s.refuseUnknownMove(q)
		return r, 0, err
	}
	size := PageBytesDefault
	if n := int(q.GetBytesMax()); n > 0 {
		size = min(n, pageBytesMax)
	}
	var page machine.CopyPage
	if q.GetWant() == flotillav1.PullRequest_WANT_SCAN {
		page, err = machine.ScanCopy(s.View, shard, record.Incarnation, position, size, s.Export.ScanVersionMax(&record))
	} else {
		page, err = machine.TouchedSince(s.View, shard, record.Incarnation, position, size)
	}
	if err != nil {
		return nil, 0, err
	}
	r = &flotillav1.PullResponse{To: page.NextPosition, Done: page.Done, Begun: machine.TouchPosition(record.ExportIndex, 0), Frozen: record.State == machine.ShardHandedOff, Level: group.Level, Moment: group.Moment}
	r.ByDigests = record.Verification == machine.ByDigests
	wireform.SetItems(r, &page)
	return r, page.ExaminedCount, s.describeCopy(r)
}

// describeCopy adds the size of the copy to r, once the digest is computed. After HandOff it also adds the final state
// that the target needs for Activate.
func (s *Source) describeCopy(r *flotillav1.PullResponse) (err error) {
	if s.Export == nil {
		return nil
	}
	digest, hasDigest := s.Export.Export.Digest()
	r.Summed = hasDigest
	if !hasDigest {
		return nil
	}
	r.Total = digest.Bytes()
	record := &s.Export.Record
	if record.State != machine.ShardHandedOff {
		return nil
	}
	decisions, err := machine.ReadDecisions(s.View, s.Export.Shard)
	r.Handed = &flotillav1.HandedOff{
		Index:     uint64(record.HandOffIndex),
		Time:      record.HandOffTime,
		Writes:    record.Writes,
		Ended:     record.Ended,
		Keys:      wireform.EncodeSum(digest.Keys),
		Answers:   wireform.EncodeSum(digest.Answers),
		AgoUs:     max(0, s.TimeSinceHandOff).Microseconds(),
		Decisions: wireform.EncodeDecisions(decisions),
	}
	return err
}

// PrependItems prepends the items of the previous page to r.
func PrependItems(previous, r *flotillav1.PullResponse) {
	r.Items = append(previous.GetItems(), r.GetItems()...)
	r.Packed = append(previous.GetPacked(), r.GetPacked()...)
	r.Checksum = wireform.PageChecksum(r)
}

// refuseUnknownMove responds to a request for a move that the view does not have. That ends the move, unless the replica
// was removed while the request waited. Its state is then empty, but the group may still export the shard.
func (s *Source) refuseUnknownMove(q *flotillav1.PullRequest) (*flotillav1.PullResponse, error) {
	applied, err := s.View.Index()
	if err != nil {
		return nil, err
	}
	if applied == 0 {
		return &flotillav1.PullResponse{Code: flotillav1.Code_UNAVAILABLE, Message: "the replica was removed"}, nil
	}
	message := fmt.Sprintf("shard %d is not in migration %d at group %d", q.GetShard(), q.GetMigration(), q.GetGroup())
	return &flotillav1.PullResponse{Code: flotillav1.Code_INVALID, Ended: true, Message: message}, nil
}
