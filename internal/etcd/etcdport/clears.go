package etcdport

import (
	"bytes"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/keys/clears"
	"github.com/flotilla-kv/flotilla/internal/keys/clears/clearlog"
)

// rangeDeletions reports the key ranges that one etcd call deletes to the node's log of bulk deletions, with the user and
// host. Many programs delete empty ranges all the time, so it waits for the response. The zero value records nothing.
type rangeDeletions struct {
	recorder *clearlog.Recorder
	before   int64
}

// beginRangeDeletions must be called before a request is sent.
func (s *Server) beginRangeDeletions(q any) rangeDeletions {
	if len(deletedRanges(q, nil)) == 0 {
		return rangeDeletions{}
	}
	return rangeDeletions{s.options.Clears, s.options.Clears.Begin()}
}

// record records the ranges in which the call has deleted keys, or all of them if its outcome is unknown.
func (d rangeDeletions) record(c *admitted, q, response any, err error) {
	if d.recorder == nil {
		return
	}
	switch status.Code(err) {
	case codes.OK:
	case codes.Unavailable, codes.DeadlineExceeded, codes.Canceled, codes.Unknown, codes.Internal:
		response = nil
	default:
		return
	}
	source := clears.Source{User: c.user}
	if c.addr != nil {
		source.Host = access.HostIn(c.addr.String())
	}
	for _, deletion := range deletedRanges(q, response) {
		source.Range = rangeOf(c.Name, deletion)
		d.recorder.RecordWhole(source, d.before)
	}
}

// deletedRanges returns the deletions of ranges in a request. If the response is not nil, it returns only those that
// have deleted a key.
func deletedRanges(request, response any) (all []*pb.DeleteRangeRequest) {
	switch q := request.(type) {
	case *pb.DeleteRangeRequest:
		if a, isKnown := response.(*pb.DeleteRangeResponse); len(q.GetRangeEnd()) > 0 && (!isKnown || a.GetDeleted() > 0) {
			all = append(all, q)
		}
	case *pb.TxnRequest:
		a, isKnown := response.(*pb.TxnResponse)
		for branch, ops := range [...][]*pb.RequestOp{q.GetSuccess(), q.GetFailure()} {
			if isKnown && a.GetSucceeded() != (branch == 0) {
				continue
			}
			for i, op := range ops {
				var deletion, inner any
				if i < len(a.GetResponses()) {
					deletion, inner = a.Responses[i].GetResponseDeleteRange(), a.Responses[i].GetResponseTxn()
				}
				all = slices.Concat(all, deletedRanges(op.GetRequestDeleteRange(), deletion), deletedRanges(op.GetRequestTxn(), inner))
			}
		}
	}
	return all
}

// rangeOf converts etcd's form of a range. There, a zero byte stands for no bound, and a prefix ends before the name
// whose last byte is one higher.
func rangeOf(etcd string, q *pb.DeleteRangeRequest) clears.Range {
	r := clears.Range{Kind: clears.EtcdKeys, Etcd: etcd}
	if last := len(q.Key) - 1; last >= 0 && len(q.RangeEnd) == len(q.Key) && bytes.HasPrefix(q.RangeEnd, q.Key[:last]) &&
		int(q.RangeEnd[last]) == int(q.Key[last])+1 {
		r.Prefix = string(q.Key)
		return r
	}
	if string(q.Key) != "\x00" {
		r.Start = string(q.Key)
	}
	if string(q.RangeEnd) != "\x00" {
		r.End = string(q.RangeEnd)
	}
	return r
}
