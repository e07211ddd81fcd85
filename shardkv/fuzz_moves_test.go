package shardkv

import (
	"context"
	"encoding/binary"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
	"github.com/flotilla-kv/flotilla/shardkv/internal/moves"
	"github.com/flotilla-kv/flotilla/shardkv/internal/wireform"
)

// splitFuzzInput splits a fuzzer's input into messages. Each message begins with a flag byte and a two-byte length.
func splitFuzzInput(b []byte, messagesMax int) (messages []fuzzMessage) {
	for len(b) >= 3 && len(messages) < messagesMax {
		n := min(int(binary.BigEndian.Uint16(b[1:])), len(b)-3)
		messages = append(messages, fuzzMessage{b[0], b[3 : 3+n]})
		b = b[3+n:]
	}
	return messages
}

type fuzzMessage struct {
	// flag is used only by FuzzPullAnswers. If its lowest bit is set, the test corrects the message's checksum.
	flag byte
	data []byte
}

// encodeFuzzMessage encodes one message as input for the fuzzer.
func encodeFuzzMessage(f *testing.F, flag byte, m proto.Message) []byte {
	b, err := proto.Marshal(m)
	if err != nil {
		f.Fatal(err)
	}
	return append(binary.BigEndian.AppendUint16([]byte{flag}, uint16(len(b))), b...)
}

// FuzzPullAnswers feeds arbitrary responses from a source to an importer. Every replica must be able to apply the
// importer's proposals, and the shard may be served only if its copy has the right digest.
func FuzzPullAnswers(f *testing.F) {
	item := &flotillav1.MoveItem{Kind: 'k', Name: []byte(keyIn(0)), There: true, Stored: encodeRecord(1, "v")}
	scan := encodeFuzzMessage(f, 1, &flotillav1.PullResponse{Done: true, Begun: machine.TouchPosition(1, 0), To: []byte{1}, Items: []*flotillav1.MoveItem{item}})
	emptyPage := encodeFuzzMessage(f, 1, &flotillav1.PullResponse{Done: true, To: machine.TouchPosition(1, 0)})
	handOffPage := encodeFuzzMessage(f, 1, &flotillav1.PullResponse{Done: true, Frozen: true, Summed: true, To: machine.TouchPosition(1, 0), Handed: &flotillav1.HandedOff{Index: 3, Time: startTimeMs, Writes: 1}})
	f.Add(append(append(scan, emptyPage...), handOffPage...))
	packed := slices.Concat([]byte{'k', byte(len(item.Name))}, item.Name, []byte{1, byte(len(item.Stored))}, item.Stored)
	for _, b := range [][]byte{packed, packed[:len(packed)-1]} {
		f.Add(encodeFuzzMessage(f, 1, &flotillav1.PullResponse{ByDigests: true, Packed: b, To: []byte{'k'}}))
	}
	f.Add(append(scan, encodeFuzzMessage(f, 1, &flotillav1.PullResponse{Ended: true, Code: flotillav1.Code_INVALID})...))
	f.Add(encodeFuzzMessage(f, 0, &flotillav1.PullResponse{Items: []*flotillav1.MoveItem{{Kind: 99}}}))
	f.Add(encodeFuzzMessage(f, 1, &flotillav1.PullResponse{Items: []*flotillav1.MoveItem{{Kind: 'a', Name: make([]byte, 24), There: true}}}))
	f.Fuzz(func(t *testing.T, b []byte) {
		r := newReplica(t)
		r.assignShards(0)
		r.apply(startTimeMs, &machine.RaiseLevel{Level: protocol.Highest})
		r.apply(startTimeMs, &machine.MoveEntry{Kind: machine.MoveBeginImport, Shard: movedShard, ID: 1, Generation: 1, Attempt: 1, Peer: otherGroup})
		var importer moves.Importer
		now := time.Unix(0, 0)
		for _, message := range splitFuzzInput(b, 20) {
			answer := new(flotillav1.PullResponse)
			if proto.Unmarshal(message.data, answer) != nil {
				return
			}
			// Correct the checksum, because a fuzzer cannot guess it.
			if message.flag&1 != 0 {
				answer.Checksum = wireform.PageChecksum(answer)
			}
			now = now.Add(time.Minute)
			status, importing := r.machine.currentMoves().FindImport(movedShard)
			if !importing {
				return
			}
			action := importer.Next(now, moves.Target{ImportStatus: &status})
			if action.Request != nil {
				importer.OnResponse(now, action.Request, answer)
				action = importer.Next(now.Add(time.Hour), moves.Target{ImportStatus: &status})
			}
			if chunk := action.Chunk; chunk != nil {
				c, err := machine.DecodeCommand(chunk.TakeCommand(), nil)
				if err != nil {
					t.Fatal(err)
				}
				importer.OnChunkApplied(now, chunk, r.apply(startTimeMs, c)[0].Refused == machine.CodeOK)
			}
			for _, c := range action.Entries {
				mustRoundTrip(t, c)
				a := r.apply(startTimeMs, c)[0]
				if current, isImporting := r.machine.currentMoves().FindImport(movedShard); c.Kind == machine.MoveActivate && a.Refused == machine.CodeOK && isImporting && current.Record.State == machine.ShardOwned && current.Import.Digest != c.Digest {
					t.Fatalf("the shard is served with digest %v, want %v", current.Import.Digest, c.Digest)
				}
				importer.OnApplied(now, true /* ok */)
			}
			if action.PageToCompare != nil || action.CheckDigest {
				importer.OnCompared(now, action.PageToCompare, machine.Difference{}, nil)
			}
		}
	})
}

// FuzzPullRequests sends arbitrary requests to the source of a move. The source must respond. Afterwards it must either
// still serve the shard, or have handed it off because a request asked for that.
func FuzzPullRequests(f *testing.F) {
	encodeRequest := func(q *flotillav1.PullRequest) []byte {
		q.ClusterId = "cluster"
		q.Group = uint64(testGroup)
		q.ToGroup = uint64(otherGroup)
		return encodeFuzzMessage(f, 0, q)
	}
	scan := encodeRequest(&flotillav1.PullRequest{Migration: 1, Generation: 1})
	handOff := encodeRequest(&flotillav1.PullRequest{Migration: 1, Generation: 1, Want: flotillav1.PullRequest_WANT_HAND_OFF, From: machine.TouchPosition(1, 0)})
	f.Add(append(scan, handOff...))
	f.Add(append(scan, encodeRequest(&flotillav1.PullRequest{Migration: 1, Want: flotillav1.PullRequest_WANT_BALLOT, Replica: 1, Index: 1 << 63})...))
	f.Add(append(append(scan, handOff...), encodeRequest(&flotillav1.PullRequest{Migration: 1, Generation: 1, Want: flotillav1.PullRequest_WANT_DELETE})...))
	f.Add(append(scan, encodeRequest(&flotillav1.PullRequest{Migration: 1, Generation: 1, Want: flotillav1.PullRequest_WANT_CANCEL})...))
	f.Add(encodeRequest(&flotillav1.PullRequest{Shard: 1 << 63, Migration: 1 << 63, Generation: 1 << 63, Want: 77, BytesMax: 1 << 31}))
	f.Add(encodeFuzzMessage(f, 0, &flotillav1.PullRequest{}))
	f.Fuzz(func(t *testing.T, b []byte) {
		withServer(t, func(t *testing.T, server *testServer) {
			key := keyIn(0)
			server.wantCode(server.do(newRequest(wirePut(key, "v"))), flotillav1.Code_OK)
			wasHandedOff := false
			for _, message := range splitFuzzInput(b, 20) {
				q := new(flotillav1.PullRequest)
				if proto.Unmarshal(message.data, q) != nil {
					return
				}
				ctx, cancel := context.WithTimeout(t.Context(), time.Second)
				answer, err := server.server.Pull(ctx, q)
				cancel()
				if err != nil || answer == nil {
					t.Fatalf("Pull(%v) returned %v, %v; want a response", q, answer, err)
				}
				if q.Want == flotillav1.PullRequest_WANT_HAND_OFF && answer.Code == flotillav1.Code_OK && answer.Frozen {
					wasHandedOff = true
				}
				synctest.Wait()
			}
			r := server.do(newRequest(wireGet(key)))
			served := r.GetCode() == flotillav1.Code_OK
			isWronglyRefused := !served && (!wasHandedOff || r.GetCode() != flotillav1.Code_MOVED)
			hasWrongValue := served && string(r.GetResults()[0].GetValue()) != "v"
			if isWronglyRefused || hasWrongValue {
				t.Fatalf("reading the key returned %v; want its value, or MOVED after a hand-off (handed off: %t)", r, wasHandedOff)
			}
		})
	})
}

// FuzzWatchRequests starts arbitrary watches. A watch may report only the shards that it asked for, and no reported
// range of versions may end before it begins.
func FuzzWatchRequests(f *testing.F) {
	for _, q := range []*flotillav1.WatchRequest{
		watchRequest(flotillav1.WatchFrom_NOW, 0, 0, 1),
		watchRequest(flotillav1.WatchFrom_AFTER, 1, 0),
		watchRequest(flotillav1.WatchFrom_AFTER, 1<<63, 0),
		watchRequest(flotillav1.WatchFrom_STATE, 0, 1),
		watchRequest(99, 0, 3),
		{Key: []byte("k"), Prefix: []byte("p")},
		{},
	} {
		q.Group = uint64(testGroup)
		b, err := proto.Marshal(q)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(b)
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		q := new(flotillav1.WatchRequest)
		if proto.Unmarshal(b, q) != nil {
			return
		}
		withServer(t, func(t *testing.T, server *testServer) {
			server.wantCode(server.do(newRequest(wirePut(keyIn(0), "v"))), flotillav1.Code_OK)
			requestedShards := make(map[uint64]bool)
			for _, sh := range q.GetShards() {
				requestedShards[sh.GetShard()] = true
			}
			watch := server.server.WatchDirectly(q, func(p *flotillav1.WatchResponse) error {
				for _, part := range p.GetParts() {
					if !requestedShards[part.GetShard()] || part.GetVersion() < part.GetAfter() {
						t.Fatalf("watch %v got the unexpected part %v", q, part)
					}
				}
				return nil
			})
			for range 3 {
				synctest.Wait()
				server.do(newRequest(wirePut(keyIn(0), "w")))
				time.Sleep(watchHeartbeatInterval)
				watch.Turn(time.Now())
			}
			watch.End()
		})
	})
}
