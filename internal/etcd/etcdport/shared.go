package etcdport

import (
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
)

// Thousands of watchers may get the same value. Their responses refer to it instead of copying it.

// sharedBytesMin is the smallest value that is not copied.
const sharedBytesMin = 8 << 10

// Field numbers of WatchResponse, Event and KeyValue.
const (
	eventsField = 11
	typeField   = 1
	kvField     = 2
	prevKvField = 3
	valueField  = 5
)

// shareValues is an interceptor that applies encodeShared to the responses of watches.
func shareValues(service any, stream grpc.ServerStream, _ *grpc.StreamServerInfo, handle grpc.StreamHandler) error {
	return handle(service, sharingStream{stream})
}

type sharingStream struct{ grpc.ServerStream }

// SendMsg implements grpc.ServerStream.
func (s sharingStream) SendMsg(m any) error {
	r, ok := m.(*pb.WatchResponse)
	if !ok || !slices.ContainsFunc(r.Events, hasSharedValue) {
		return s.ServerStream.SendMsg(m)
	}
	encoded, err := encodeShared(r)
	if err != nil {
		return err
	}
	return s.ServerStream.SendMsg(encoded)
}

func hasSharedValue(e *mvccpb.Event) bool {
	return max(len(e.Kv.GetValue()), len(e.PrevKv.GetValue())) >= sharedBytesMin
}

// encodeShared encodes a response with events. The result references large values, so they must never be modified.
func encodeShared(r *pb.WatchResponse) (wire.Encoded, error) {
	var e sharingEncoder
	e.message(&pb.WatchResponse{Header: r.Header, WatchId: r.WatchId, Fragment: r.Fragment})
	for _, event := range r.Events {
		e.beginField(eventsField, proto.Size(event))
		if event.Type != 0 {
			e.tail = protowire.AppendTag(e.tail, typeField, protowire.VarintType)
			e.tail = protowire.AppendVarint(e.tail, uint64(event.Type))
		}
		e.keyValue(kvField, event.Kv)
		e.keyValue(prevKvField, event.PrevKv)
		e.tail = append(e.tail, event.ProtoReflect().GetUnknown()...)
	}
	return e.pieces.Append(e.tail), e.err
}

type sharingEncoder struct {
	pieces wire.Encoded
	// tail has the bytes after the last shared value.
	tail []byte
	err  error
}

func (e *sharingEncoder) message(m proto.Message) {
	if e.err == nil {
		e.tail, e.err = proto.MarshalOptions{}.MarshalAppend(e.tail, m)
	}
}

func (e *sharingEncoder) beginField(number protowire.Number, length int) {
	e.tail = protowire.AppendTag(e.tail, number, protowire.BytesType)
	e.tail = protowire.AppendVarint(e.tail, uint64(length))
}

func (e *sharingEncoder) keyValue(number protowire.Number, kv *mvccpb.KeyValue) {
	if kv == nil {
		return
	}
	e.beginField(number, proto.Size(kv))
	if len(kv.Value) < sharedBytesMin {
		e.message(kv)
		return
	}
	e.message(&mvccpb.KeyValue{Key: kv.Key, CreateRevision: kv.CreateRevision, ModRevision: kv.ModRevision,
		Version: kv.Version, Lease: kv.Lease})
	e.tail = append(e.tail, kv.ProtoReflect().GetUnknown()...)
	e.beginField(valueField, len(kv.Value))
	e.pieces = e.pieces.Append(e.tail).Append(kv.Value)
	e.tail = nil
}
