package reply

import (
	"bytes"
	"io"
	"math"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"testing"
)

// examples has a reply of each kind, with its RESP2 and RESP3 encodings.
var examples = []struct {
	reply        Reply
	resp2, resp3 string
}{
	{OK(), "+OK\r\n", "+OK\r\n"},
	{Status("a\r\n+b"), "+a  +b\r\n", "+a  +b\r\n"},
	{Error("ERR no\nway"), "-ERR no way\r\n", "-ERR no way\r\n"},
	{Int(math.MinInt64), ":-9223372036854775808\r\n", ":-9223372036854775808\r\n"},
	{Bulk([]byte("a\r\nb")), "$4\r\na\r\nb\r\n", "$4\r\na\r\nb\r\n"},
	{Text("text"), "$4\r\ntext\r\n", "$4\r\ntext\r\n"},
	{Verbatim("text"), "$4\r\ntext\r\n", "=8\r\ntxt:text\r\n"},
	{Null(), "$-1\r\n", "_\r\n"},
	{NullArray(), "*-1\r\n", "_\r\n"},
	{Bulks([][]byte{[]byte("a"), nil, {}}), "*3\r\n$1\r\na\r\n$-1\r\n$0\r\n\r\n", "*3\r\n$1\r\na\r\n_\r\n$0\r\n\r\n"},
	{Array(Int(1), Array()), "*2\r\n:1\r\n*0\r\n", "*2\r\n:1\r\n*0\r\n"},
	{Map(Int(1), Int(2)), "*2\r\n:1\r\n:2\r\n", "%1\r\n:1\r\n:2\r\n"},
	{Set(Int(1), Int(2)), "*2\r\n:1\r\n:2\r\n", "~2\r\n:1\r\n:2\r\n"},
	{Double(-0.5), "$4\r\n-0.5\r\n", ",-0.5\r\n"},
	{Pairs(Int(1), Int(2), Int(3), Int(4)), "*4\r\n:1\r\n:2\r\n:3\r\n:4\r\n", "*2\r\n*2\r\n:1\r\n:2\r\n*2\r\n:3\r\n:4\r\n"},
	{PairMap(Int(1), Int(2)), "*1\r\n*2\r\n:1\r\n:2\r\n", "%1\r\n:1\r\n:2\r\n"},
	{Reply{Kind: KindBool, N: 1}, ":1\r\n", "#t\r\n"},
	{Reply{Kind: KindBool}, ":0\r\n", "#f\r\n"},
	{Reply{Kind: KindBigNumber, Text: "12345678901234567890"}, "$20\r\n12345678901234567890\r\n", "(12345678901234567890\r\n"},
	{Decimal("0.50"), "$4\r\n0.50\r\n", ",0.50\r\n"},
	{BulkMap([][]byte{[]byte("a"), []byte("b")}), "*2\r\n$1\r\na\r\n$1\r\nb\r\n", "%1\r\n$1\r\na\r\n$1\r\nb\r\n"},
	{BulkSet([][]byte{[]byte("a")}), "*1\r\n$1\r\na\r\n", "~1\r\n$1\r\na\r\n"},
}

func TestEachKindHasAnExample(t *testing.T) {
	for kind := range kindCount {
		found := false
		for _, e := range examples {
			found = found || e.reply.Kind == kind
		}
		if !found {
			t.Errorf("kind %d has no example", kind)
		}
	}
}

// toRESP returns r in RESP 3 if resp3 is true, and otherwise in RESP 2.
func toRESP(r Reply, resp3 bool) string {
	var out bytes.Buffer
	w := Writer{Out: &out}
	w.Reply(&r, resp3)
	w.Flush()
	return out.String()
}

func TestWrite(t *testing.T) {
	for _, e := range examples {
		if got := toRESP(e.reply, false /* resp3 */); got != e.resp2 {
			t.Errorf("RESP 2: %q, want %q", got, e.resp2)
		}
		if got := toRESP(e.reply, true /* resp3 */); got != e.resp3 {
			t.Errorf("RESP 3: %q, want %q", got, e.resp3)
		}
	}
}

// Large values bypass the buffer, and must still stay in order with small ones.
func TestWriteLarge(t *testing.T) {
	largeValue := strings.Repeat("x", writeDirectMin)
	var list [][]byte
	want := "*60\r\n"
	for range 30 {
		list = append(list, []byte("small"), []byte(largeValue))
		want += "$5\r\nsmall\r\n$16384\r\n" + largeValue + "\r\n"
	}
	if toRESP(Bulks(list), false /* resp3 */) != want {
		t.Error("a list of small and large values is written wrongly")
	}
}

func TestDecodeWhatWasAppended(t *testing.T) {
	for _, e := range examples {
		for _, r := range []Reply{e.reply, Array(e.reply, Int(5), e.reply)} {
			b := r.Append(nil)
			got, err := Decode(b)
			if err != nil || toRESP(got, true) != toRESP(r, true) || toRESP(got, false) != toRESP(r, false) {
				t.Errorf("%+v became %+v, %v", r, got, err)
			}
			for n := range b {
				if got, err := Decode(b[:n]); err == nil {
					t.Errorf("the first %d of %d bytes of %+v decode as %+v, want an error", n, len(b), r, got)
				}
			}
			if _, err := Decode(append(b, 0)); err == nil {
				t.Errorf("Decode ignored a trailing byte after %+v", r)
			}
		}
	}
}

func TestDecodeDamaged(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 0))
	for range 20000 {
		b := examples[rng.IntN(len(examples))].reply.Append([]byte{byte(KindArray), 1})
		b[rng.IntN(len(b))] = byte(rng.Uint32())
		// If the damaged bytes still decode, the result must survive a round trip.
		if r, err := Decode(b); err == nil {
			if decoded, err := Decode(r.Append(nil)); err != nil || !reflect.DeepEqual(r.Append(nil), decoded.Append(nil)) {
				t.Fatalf("%x decodes as %+v, but after a round trip as %+v, %v", b, r, decoded, err)
			}
		}
	}
	nestedArrays := bytes.Repeat([]byte{byte(KindArray), 1}, 1<<20)
	if _, err := Decode(nestedArrays); err == nil {
		t.Error("Decode accepted a million nested arrays")
	}
}

func TestAppendDouble(t *testing.T) {
	for want, f := range map[string]float64{
		"0": 0, "-0": math.Copysign(0, -1), "3": 3, "0.10000000000000001": 0.1, "-2.5": -2.5,
		"10000000000000000": 1e16, "1e+17": 1e17, "1.2345678901234568e+17": 123456789012345678,
		"0.0001": 1e-4, "1.0000000000000001e-05": 1e-5, "4.9406564584124654e-324": 5e-324,
		"1.7976931348623157e+308": math.MaxFloat64, "inf": math.Inf(1), "-inf": math.Inf(-1), "nan": math.NaN(),
	} {
		if got := string(AppendDouble(nil, f)); got != want {
			t.Errorf("%v is %s, want %s", f, got, want)
		}
	}
}

func TestABuilderMakesTheSameReply(t *testing.T) {
	for _, kind := range []Kind{KindArray, KindMap, KindSet, KindPairs, KindPairMap} {
		for _, n := range []int{0, 2, unpackedMax, unpackedMax + 2} {
			var b Builder
			want := Reply{Kind: kind}
			for i := range n {
				b.Add(examples[i%len(examples)].reply)
				want.Elems = append(want.Elems, examples[i%len(examples)].reply)
			}
			got := b.Reply(kind)
			encoded := want.Append(nil)
			if !bytes.Equal(got.Append(nil), encoded) || got.EncodedBytes() != len(encoded) ||
				want.EncodedBytes() != len(encoded) {
				t.Errorf("%d elements of kind %d are encoded differently", n, kind)
			}
			for _, r := range []Reply{got, Encoded(encoded), {Kind: kind, Elems: got.Elements()}} {
				if toRESP(r, false) != toRESP(want, false) || toRESP(r, true) != toRESP(want, true) {
					t.Errorf("%d elements of kind %d are written differently", n, kind)
				}
			}
		}
	}
}

func TestAnEncodedReplyIsWrittenWithoutMemory(t *testing.T) {
	longArray := Array(slices.Repeat([]Reply{Array(Int(1), Bulks([][]byte{nil}))}, 1000)...)
	r, w := Encoded(longArray.Append(nil)), Writer{Out: io.Discard}
	if n := testing.AllocsPerRun(10, func() { w.Reply(&r, false /* resp3 */); w.Flush() }); n > 0 {
		t.Errorf("writing the reply takes %v allocations, want 0", n)
	}
	if got := toRESP(Encoded(r.Data[:len(r.Data)-1]), false /* resp3 */); !strings.HasPrefix(got, "-"+InternalErrorPrefix) {
		t.Errorf("a damaged reply is written as %.40q, want an internal error", got)
	}
}
