package rdb

import (
	"encoding/binary"
	"reflect"
	"slices"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
)

func withVersionAndChecksum(value []byte) []byte {
	b := slices.Concat(value, []byte{version, 0})
	return binary.LittleEndian.AppendUint64(b, checksum(b))
}

// FuzzDecode decodes arbitrary bytes with a valid checksum. Each accepted value must survive a round trip
// through Encode.
func FuzzDecode(f *testing.F) {
	for _, value := range []string{
		"\x00\x01a", "\x00\xc0\x05", "\x00\xc3\x00\x00", "\x00\xc3\x03\x08\x00a\xa0\x00", "\x01\x02\x01a\x01b", "\x04\x01\x01a\x01b", "\x05\x01\x01a\x00\x00\x00\x00\x00\x00\xf0\x3f",
		"\x0b\x0c\x02\x00\x00\x00\x02\x00\x00\x00\x01\x00\x02\x00", "\x10\x0d\x0d\x00\x00\x00\x02\x00\x81a\x02\xdf\xff\x02\xff\xff",
		"\x0a\x0e\x0e\x00\x00\x00\x0a\x00\x00\x00\x01\x00\x00\x01a\xff", "\x12\x01\x02\x0a\x0a\x00\x00\x00\x01\x00\x81a\x02\xff",
	} {
		f.Add([]byte(value))
	}
	stream := Encode(Value{Kind: keyspace.KindStream, Stream: smallStream()})
	f.Add(stream[:len(stream)-footerBytes])
	f.Fuzz(func(t *testing.T, value []byte) {
		v, fault := Decode(withVersionAndChecksum(value), Limits{Bytes: 1 << 20})
		if fault != "" {
			return
		}
		decoded, fault := Decode(Encode(v), Limits{Bytes: 1 << 20})
		if fault != "" || !reflect.DeepEqual(v, decoded) {
			t.Errorf("%q: %+v became %+v in a round trip: %s", value, v, decoded, fault)
		}
	})
}

func smallStream() *Stream {
	c := &keyspace.Consumer{Name: []byte("c"), Seen: 5, Pending: 1}
	id := keyspace.EntryID{Time: 1, Number: 2}
	return &Stream{
		StreamCounters: keyspace.StreamCounters{LastID: id, Added: 1},
		Entries:        []Entry{{ID: id, Fields: [][]byte{[]byte("a"), []byte("1")}}},
		Groups: []*keyspace.GroupValue{{
			Name: []byte("g"), LastID: id, Read: 1, Consumers: []*keyspace.Consumer{c},
			Pending: []keyspace.Pending{{ID: id, Consumer: c, Delivered: 5, Deliveries: 1}},
		}},
	}
}

func TestChecksum(t *testing.T) {
	if got := checksum([]byte("123456789")); got != 0xe9c6d914c4b8d9ca {
		t.Errorf("the checksum of 123456789 is %x, want e9c6d914c4b8d9ca", got)
	}
}
