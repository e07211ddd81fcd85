package rdb

import (
	"bytes"
	"os"
	"reflect"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
)

// Each file holds a server's reply to DUMP after "XADD s 1 probe VALUE", where VALUE is
// BacklenProbe.
func TestBacklensOfRealServers(t *testing.T) {
	servers := map[string]Backlen{"redis-7.0": PaddedBacklen, "redis-8.8": ShortBacklen, "valkey-9.1": ShortBacklen}
	for name, want := range servers {
		payload, err := os.ReadFile("testdata/" + name + "-probe.dump")
		if err != nil {
			t.Fatal(err)
		}
		v, fault := Decode(payload, Limits{Bytes: 1 << 20})
		if fault != "" || !bytes.Equal(v.Stream.Entries[0].Fields[1], BacklenProbe()) {
			t.Fatalf("%s: the value was not read: %s", name, fault)
		}
		for _, payload := range [][]byte{payload, EncodeWith(v, want)} {
			if got, err := BacklenOf(payload); got != want || err != nil {
				t.Errorf("%s: form %d, want %d: %v", name, got, want, err)
			}
		}
	}
	if _, err := BacklenOf(nil); err == nil {
		t.Error("BacklenOf accepts an empty payload")
	}
}

func TestBacklensAtEachBoundary(t *testing.T) {
	// Each case maps the size of an element to its backlen in the padded form and in the short form.
	for size, forms := range map[int][2]string{
		1<<7 - 1:  {"\x7f", "\x7f"},
		1 << 7:    {"\x01\x80", "\x01\x80"},
		1<<14 - 2: {"\x7f\xfe", "\x7f\xfe"},
		1<<14 - 1: {"\x00\xff\xff", "\x7f\xff"},
		1 << 14:   {"\x01\x80\x80", "\x01\x80\x80"},
		1<<21 - 1: {"\x00\xff\xff\xff", "\x7f\xff\xff"},
		1 << 21:   {"\x01\x80\x80\x80", "\x01\x80\x80\x80"},
		1<<28 - 1: {"\x00\xff\xff\xff\xff", "\x7f\xff\xff\xff"},
		1 << 28:   {"\x01\x80\x80\x80\x80", "\x01\x80\x80\x80\x80"},
	} {
		for form, want := range forms {
			if got := Backlen(form).append(nil, size); string(got) != want {
				t.Errorf("size %d, form %d: wrote %x, want %x", size, form, got, want)
			}
			d := decoder{rest: []byte(want + "\x00")}
			d.skipBacklen(size)
			if len(d.rest) != 1 {
				t.Errorf("size %d, form %d: %d bytes are left, want 1", size, form, len(d.rest))
			}
		}
	}
}

func TestWhichStreamsDependOnTheBacklen(t *testing.T) {
	for _, size := range []int{63, 64, 125, 126, 4095, 4096, 16377, 16378, 16379, 2097145, 2097146, 2097147} {
		for field := range 2 {
			v := Value{Kind: keyspace.KindStream, Stream: smallStream()}
			v.Stream.Entries[0].Fields[field] = make([]byte, size)
			padded, short := Encode(v), EncodeWith(v, ShortBacklen)
			if v.DependsOnBacklen() == bytes.Equal(padded, short) {
				t.Errorf("size %d: DependsOnBacklen is %v, but it must be true exactly if the two payloads differ", size, v.DependsOnBacklen())
			}
			for _, payload := range [][]byte{padded, short} {
				if got, fault := Decode(payload, Limits{}); !reflect.DeepEqual(got, v) {
					t.Errorf("size %d: the stream has changed: %s", size, fault)
				}
			}
		}
	}
}
