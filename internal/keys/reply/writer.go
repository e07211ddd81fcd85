package reply

import (
	"io"
	"strconv"
	"strings"
)

const (
	// WriteBytesMax is the buffer size at which a Writer flushes.
	WriteBytesMax = 64 << 10
	// Values of at least writeDirectMin bytes are written directly, without being copied to the buffer.
	writeDirectMin = 16 << 10
)

// Writer is a buffered RESP encoder. After an error it writes nothing more.
type Writer struct {
	Out io.Writer
	// Buf holds the bytes that have not been written yet.
	Buf []byte
	Err error
}

// Flush writes the buffered bytes.
func (w *Writer) Flush() {
	if len(w.Buf) > 0 {
		w.Write(w.Buf)
		w.Buf = w.Buf[:0]
	}
}

// Write writes raw RESP bytes, bypassing the buffer. The caller must call Flush first.
func (w *Writer) Write(b []byte) {
	if w.Err == nil {
		_, w.Err = w.Out.Write(b)
	}
}

// Reply writes r in RESP 2 or 3.
func (w *Writer) Reply(r *Reply, resp3 bool) {
	switch r.Kind {
	case KindStatus:
		w.line('+', r.Text)
	case KindError:
		w.line('-', r.Text)
	case KindInt:
		w.number(':', r.N)
	case KindBulk:
		w.bulk(r.Data)
	case KindText:
		w.text("", r.Text)
	case KindVerbatim:
		w.verbatim(r.Text, resp3)
	case KindNull:
		w.null("$-1\r\n", resp3)
	case KindNullArray:
		w.null("*-1\r\n", resp3)
	case KindBulks, KindBulkMap, KindBulkSet:
		w.header(r.Kind, len(r.List), resp3)
		for _, b := range r.List {
			w.item(b, resp3)
		}
	case KindDouble:
		w.double(r.Float, resp3)
	case KindBool:
		w.bool(r.N, resp3)
	case KindBigNumber:
		w.digits('(', r.Text, resp3)
	case KindDecimal:
		w.digits(',', r.Text, resp3)
	case KindEncoded:
		w.writeEncoded(r.Data, resp3)
	default:
		w.aggregate(r, resp3)
	}
	w.flushIfFull()
}

func (w *Writer) flushIfFull() {
	if len(w.Buf) >= WriteBytesMax {
		w.Flush()
	}
}

func (w *Writer) null(resp2 string, resp3 bool) {
	if resp3 {
		resp2 = "_\r\n"
	}
	w.Buf = append(w.Buf, resp2...)
}

// line writes a status or an error. It replaces line ends in the text, which may come from a
// client and could otherwise forge a reply.
func (w *Writer) line(typeByte byte, text string) {
	w.Buf = append(w.Buf, typeByte)
	if strings.ContainsAny(text, "\r\n") {
		text = strings.NewReplacer("\r", " ", "\n", " ").Replace(text)
	}
	w.Buf = append(w.Buf, text...)
	w.Buf = append(w.Buf, '\r', '\n')
}

func (w *Writer) number(typeByte byte, n int64) {
	w.Buf = append(w.Buf, typeByte)
	w.Buf = strconv.AppendInt(w.Buf, n, 10)
	w.Buf = append(w.Buf, '\r', '\n')
}

func (w *Writer) bulk(b []byte) {
	w.number('$', int64(len(b)))
	if len(b) >= writeDirectMin {
		w.Flush()
		w.Write(b)
	} else {
		w.Buf = append(w.Buf, b...)
	}
	w.Buf = append(w.Buf, '\r', '\n')
}

// text writes a bulk string, or a verbatim string if there is a format such as "txt:".
func (w *Writer) text(format, s string) {
	typeByte := byte('$')
	if format != "" {
		typeByte = '='
	}
	w.number(typeByte, int64(len(format)+len(s)))
	w.Buf = append(w.Buf, format...)
	w.Buf = append(w.Buf, s...)
	w.Buf = append(w.Buf, '\r', '\n')
}

func (w *Writer) verbatim(s string, resp3 bool) {
	if resp3 {
		w.text("txt:", s)
		return
	}
	w.text("", s)
}

func (w *Writer) double(f float64, resp3 bool) {
	if !resp3 {
		w.bulk(AppendDouble(nil, f))
		return
	}
	w.Buf = append(AppendDouble(append(w.Buf, ','), f), '\r', '\n')
}

// writeEncoded writes an encoded reply piece by piece. Decoded all at once, it could take a hundred times as much
// memory.
func (w *Writer) writeEncoded(b []byte, resp3 bool) {
	if rest, err := skip(b, 0 /* depth */); err != nil || len(rest) > 0 {
		w.line('-', InternalErrorPrefix+": "+ErrMalformed.Error())
		return
	}
	w.writeFirst(b, resp3)
}

// writeFirst writes the first reply in b, which is well-formed, and returns what follows it.
func (w *Writer) writeFirst(b []byte, resp3 bool) (rest []byte) {
	r, n, b, _ := decodeHead(b, 0 /* depth */)
	switch {
	case r.Kind.hasElems():
		return w.writePacked(r.Kind, n, b, resp3)
	case r.Kind.hasList():
		w.header(r.Kind, n, resp3)
		for range n {
			var item []byte
			item, b, _ = decodeItem(b)
			w.item(item, resp3)
		}
	default:
		w.Reply(&r, resp3)
	}
	return b
}

// writePacked writes an aggregate of the first n replies in b.
func (w *Writer) writePacked(kind Kind, n int, b []byte, resp3 bool) (rest []byte) {
	wrapsPairs := w.header(kind, n, resp3)
	for i := range n {
		if wrapsPairs && i%2 == 0 {
			w.number('*', 2)
		}
		b = w.writeFirst(b, resp3)
		w.flushIfFull()
	}
	return b
}

func (w *Writer) bool(n int64, resp3 bool) {
	switch {
	case !resp3:
		w.number(':', n)
	case n != 0:
		w.Buf = append(w.Buf, "#t\r\n"...)
	default:
		w.Buf = append(w.Buf, "#f\r\n"...)
	}
}

// digits writes a formatted number. typeByte is its type byte in RESP 3.
func (w *Writer) digits(typeByte byte, digits string, resp3 bool) {
	if resp3 {
		w.line(typeByte, digits)
		return
	}
	w.text("", digits)
}

// item writes an element of a List.
func (w *Writer) item(b []byte, resp3 bool) {
	if b == nil {
		w.null("$-1\r\n", resp3)
	} else {
		w.bulk(b)
	}
	w.flushIfFull()
}

// header writes the header of an aggregate with n elements. It returns true if the caller must wrap each pair of
// elements in an array.
func (w *Writer) header(kind Kind, n int, resp3 bool) (wrapsPairs bool) {
	typeByte := byte('*')
	switch {
	case resp3 && (kind == KindMap || kind == KindPairMap || kind == KindBulkMap):
		typeByte = '%'
		n /= 2
	case resp3 && (kind == KindSet || kind == KindBulkSet):
		typeByte = '~'
	case resp3 && kind == KindPairs, kind == KindPairMap:
		n /= 2
		wrapsPairs = true
	}
	w.number(typeByte, int64(n))
	return wrapsPairs
}

func (w *Writer) aggregate(r *Reply, resp3 bool) {
	if r.Data != nil {
		w.writePacked(r.Kind, int(r.N), r.Data, resp3)
		return
	}
	wrapsPairs := w.header(r.Kind, len(r.Elems), resp3)
	for i := range r.Elems {
		if wrapsPairs && i%2 == 0 {
			w.number('*', 2)
		}
		w.Reply(&r.Elems[i], resp3)
	}
}
