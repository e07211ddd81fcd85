package frame

import (
	"encoding/binary"
	"slices"
)

// This file encodes the response to a frame, which is a batch of small commands for one group. Each command gets an answer:
// a 4-byte size and its results. An empty answer is a refusal, after which the caller resends the command separately.

// Limits of the total size of the answers to a frame. Commands that would exceed them are refused.
const (
	ReadAnswerBytesMax = 4 << 20
	// WriteAnswerBytesMax is lower, because answers to writes are stored for deduplication.
	WriteAnswerBytesMax = 256 << 10
)

const answerHeaderBytes = 4

// Result is what an operation or a program returns. The fields mean the same as in kv.proto.
type Result struct {
	Status, Type    byte
	Existed         bool
	Version         uint64
	Value           []byte
	Number, Expires int64
}

const existedFlag = 1

// Append appends the result to an answer.
func (r *Result) Append(buf []byte) []byte {
	flags := byte(0)
	if r.Existed {
		flags = existedFlag
	}
	if r.Type == 0 && r.Number|r.Expires == 0 {
		return appendBytes(binary.AppendUvarint(append(buf, r.Status, flags), r.Version), r.Value)
	}
	buf = appendBytes(binary.AppendUvarint(append(buf, r.Status, flags|optionalFieldsFlag), r.Version), r.Value)
	return binary.AppendVarint(binary.AppendVarint(append(buf, r.Type), r.Number), r.Expires)
}

// Cut decodes the first result of an answer into r, which then aliases the input. ok is false if the result is
// malformed.
func (r *Result) Cut(answer []byte) (rest []byte, ok bool) {
	d := decoder{b: answer}
	status := d.byte()
	flags := d.byte()
	*r = Result{Status: status, Existed: flags&existedFlag != 0, Version: d.uint(), Value: d.bytes()}
	if flags&optionalFieldsFlag != 0 {
		r.Type = d.byte()
		r.Number = d.int()
		r.Expires = d.int()
	}
	return d.b, !d.failed
}

// BeginAnswer appends an empty answer, which means that the command was refused. To return results instead, the
// caller appends them and then calls EndAnswer with the original len(buf).
func BeginAnswer(buf []byte) []byte { return append(buf, 0, 0, 0, 0) }

// EndAnswer completes the answer that begins at the offset start.
func EndAnswer(answers []byte, start int) []byte {
	binary.LittleEndian.PutUint32(answers[start:], uint32(len(answers)-start-answerHeaderBytes))
	return answers
}

// Refusals returns the answers to n commands that are all refused.
func Refusals(n int) []byte { return make([]byte, n*answerHeaderBytes) }

// CutAnswer returns the results of the first command, which are empty if it was refused. ok is false if the input is
// truncated.
func CutAnswer(answers []byte) (results, rest []byte, ok bool) {
	if len(answers) < answerHeaderBytes {
		return nil, nil, false
	}
	d := decoder{b: answers[answerHeaderBytes:]}
	results = d.take(uint64(binary.LittleEndian.Uint32(answers)))
	return results, d.b, !d.failed
}

// CutAnswers separates the answers to the first n commands from the others. ok is false if there are fewer.
func CutAnswers(answers []byte, n int) (first, rest []byte, ok bool) {
	rest = answers
	for range n {
		_, rest, ok = CutAnswer(rest)
		if !ok {
			return nil, nil, false
		}
	}
	return answers[:len(answers)-len(rest)], rest, true
}

// Shorten returns a copy of the answers to a frame of reads. The first answer that ends beyond limit bytes is replaced
// by a refusal, and so are all that follow it.
func Shorten(answers []byte, limit int) []byte {
	keptBytes, refusedCount := 0, 0
	for _, rest, ok := CutAnswer(answers); ok; _, rest, ok = CutAnswer(rest) {
		if end := len(answers) - len(rest); end <= limit {
			keptBytes = end
		} else {
			refusedCount++
		}
	}
	return slices.Concat(answers[:keptBytes], Refusals(refusedCount))
}
