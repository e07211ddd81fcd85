package door

import (
	"context"
	"sync"
	"time"

	"google.golang.org/grpc/encoding"
	protocodec "google.golang.org/grpc/encoding/proto"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"

	"github.com/flotilla-kv/flotilla/internal/base/wire"
)

// gRPC queues a message of any size at once, and a call ends when its last message is queued. Only the buffers tell
// when a client has taken a response. So a large one keeps its room until gRPC frees them, or until its connection is
// closed, after which gRPC may drop them without a word.

// outbox is the codec of the port. It follows the responses that have room until they are sent.
type outbox struct {
	encoding.CodecV2
	parcels sync.Map // *parcel by its message, until that is encoded
}

func newOutbox() *outbox { return &outbox{CodecV2: encoding.GetCodecV2(protocodec.Name)} }

// Limits of the parts of a request, such as compares. An empty one takes two bytes on the wire, and partBytes in memory.
const (
	partBytes     = 128
	partsBytesMax = 8 << 20 // far more than the largest transaction that is allowed
)

// Unmarshal implements encoding.CodecV2. It refuses a request with very many parts before it makes them.
func (o *outbox) Unmarshal(data mem.BufferSlice, v any) error {
	m, is := v.(proto.Message)
	if !is || data.Len()/2*partBytes <= partsBytesMax {
		return o.CodecV2.Unmarshal(data, v)
	}
	encoded := data.Materialize()
	if _, err := wire.PartsBytes(encoded, m, partsBytesMax); err != nil {
		return err
	}
	return proto.Unmarshal(encoded, m)
}

// parcel is a large response on its way.
type parcel struct {
	held    *claim
	to      *conn
	encoded chan struct{} // is closed when the codec has taken the parcel
	freed   chan struct{} // gets an element for each piece that gRPC needs no more
}

// entrust takes over the claim of a response that is about to be sent, and leaves held empty. It does nothing for
// JSON, whose writes wait for the client.
func (o *outbox) entrust(call context.Context, response proto.Message, held *claim) {
	if held.bytes == 0 {
		return
	}
	to := grpcConnOf(call)
	if to == nil {
		return
	}
	p := &parcel{held: held.move(), to: to, encoded: make(chan struct{})}
	o.parcels.Store(response, p)
	go func() {
		select {
		case <-p.encoded:
		case <-call.Done():
			if o.parcels.CompareAndDelete(response, p) {
				p.held.release()
			}
		}
	}()
}

// spareBytes is capacity after a response. gRPC does not give back a buffer with less than about a KiB.
const spareBytes = 4 << 10

// Marshal implements encoding.CodecV2. A parcel is cut into pieces, to tell a slow client from one that has stopped.
func (o *outbox) Marshal(v any) (mem.BufferSlice, error) {
	entrusted, is := o.parcels.LoadAndDelete(v)
	if !is {
		return wire.Marshal(v)
	}
	p, m := entrusted.(*parcel), v.(proto.Message)
	close(p.encoded)
	data, err := proto.MarshalOptions{UseCachedSize: true}.MarshalAppend(make([]byte, 0, proto.Size(m)+spareBytes), m)
	if err != nil {
		p.held.release()
		return nil, err
	}
	var pieces mem.BufferSlice
	for len(data) > 0 {
		piece := data[:min(len(data), p.held.room.free)]
		pieces, data = append(pieces, mem.NewBuffer(&piece, p)), data[len(piece):]
	}
	p.freed = make(chan struct{}, len(pieces))
	go p.follow(len(pieces))
	return pieces, nil
}

// follow releases the room when all pieces are gone. Only closing its connection takes them from a client that does
// not read.
func (p *parcel) follow(pieces int) {
	defer p.held.release()
	for range pieces {
		select {
		case <-p.freed:
		case <-p.to.closed:
			return
		case <-time.After(sendTimeout):
			p.to.Close()
			return
		}
	}
}

// Get implements mem.BufferPool. gRPC does not call it.
func (p *parcel) Get(length int) *[]byte { return mem.NopBufferPool{}.Get(length) }

// Put implements mem.BufferPool.
func (p *parcel) Put(*[]byte) { p.freed <- struct{}{} }
