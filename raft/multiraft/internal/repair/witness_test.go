package repair

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
)

func sumOf(records []Record) (digest uint64, bytes int64) {
	sum := NewPieceSum()
	for _, r := range records {
		sum.Add(r.Key, r.Value)
	}
	return sum.Digest(), sum.Bytes()
}

// scanAll runs a scan to its end, and advances the time by its pauses.
func scanAll(now *time.Time, plan Plan, read func(witness int, key []byte) (Piece, error)) (testimonies []Testimony, _ error) {
	for scan := NewWitnessScan(*now, plan); ; {
		piece, err := read(scan.Next())
		testimony, pause, err := scan.Step(*now, piece, err)
		if err != nil {
			return nil, err
		}
		*now = now.Add(pause)
		if testimony != nil {
			if testimonies = append(testimonies, *testimony); testimony.IsLast {
				return testimonies, nil
			}
		}
	}
}

var errNotEnded = errors.New("the end was not admitted")

// admitAll streams records and the end. It adds a testimony only when the check waits for one.
func admitAll(testimonies []Testimony, records []Record) error {
	check := NewStreamCheck()
	for records = append(slices.Clone(records), Record{}); len(records) > 0; {
		switch isAdmitted, err := check.Admit(records[0].Key, records[0].Value); {
		case err != nil:
			return err
		case isAdmitted:
			records = records[1:]
		case len(testimonies) == 0:
			return errNotEnded
		default:
			check.Add(testimonies[0])
			testimonies = testimonies[1:]
		}
	}
	return nil
}

// spelledState returns a record for each letter. A capital one has the same key as the small one, but another value. A
// question mark is an unreadable record.
func spelledState(letters string) (records []Record) {
	for _, letter := range strings.Split(letters, "") {
		records = append(records, Record{Key: key(strings.ToLower(letter)), Value: key(letter)})
	}
	return records
}

// readSpelled reads up to two records of a state whose keys are the first letters of the alphabet, or some of them.
func readSpelled(letters string, lo []byte) Piece {
	piece, rest := Piece{Next: lo}, spelledState(letters)
	for i := range rest {
		if letters[i] == '?' {
			rest[i].Key = []byte{'a' + byte(i)}
		}
	}
	var read []Record
	for rest = rest[countBefore(rest, lo):]; len(read) < 2; rest = rest[1:] {
		if len(rest) == 0 {
			piece.Next = nil
			break
		}
		if string(rest[0].Value) == "?" {
			piece.Status, piece.Resume = PieceUnreadable, []byte{rest[0].Key[0] + 1}
			break
		}
		read, piece.Next = append(read, rest[0]), append(slices.Clone(rest[0].Key), 0)
	}
	piece.Digest, piece.Bytes = sumOf(read)
	return piece
}

// streamed says what becomes of a snapshot with the given state.
func streamed(action Action, sent string, witnesses ...string) string {
	now, plan := start, Plan{Action: action, Witnesses: make([]raft.Member, len(witnesses))}
	testimonies, err := scanAll(&now, plan, func(i int, lo []byte) (Piece, error) { return readSpelled(witnesses[i], lo), nil })
	if err == nil {
		err = admitAll(testimonies, spelledState(sent))
	}
	if e, ok := errors.AsType[*MismatchError](err); ok {
		return strings.ReplaceAll(fmt.Sprintf("differs in (%s, %s]", e.Keys.Lo, e.Keys.Hi), "\x00", "")
	}
	if err != nil {
		return err.Error()
	}
	return "ends"
}

func TestAStreamEndsOnlyIfItsWitnessesAgree(t *testing.T) {
	const noWitness = "no other replica can confirm the records"
	checkRows(t, []row{
		{"equal states", streamed(Copy, "abcde", "abcde"), "ends"},
		{"the last piece is empty", streamed(Copy, "abcd", "abcd"), "ends"},
		{"empty states", streamed(Copy, "", ""), "ends"},
		{"another first value", streamed(Copy, "Abcde", "abcde"), "differs in (, b]"},
		{"another last value", streamed(Copy, "abcdE", "abcde"), "differs in (d, e]"},
		{"a further key between two pieces", streamed(Copy, "abcde", "abde"), "differs in (b, d]"},
		{"a missing key", streamed(Copy, "abde", "abcde"), "differs in (b, e]"},
		{"a further last key", streamed(Copy, "abcdef", "abcde"), "differs in (e, ]"},
		{"a further key after an empty piece", streamed(Copy, "abcde", "abcd"), "differs in (d, ]"},
		{"a missing last key", streamed(Copy, "abcd", "abcde"), "differs in (d, ]"},
		{"the witness meets damage", streamed(Copy, "abcde", "abc?e"), noWitness},
		{"another one takes over", streamed(Copy, "abcde", "abc?e", "a?cde"), "ends"},
		{"and contradicts", streamed(Copy, "abcDe", "abc?e", "a?cde"), "differs in (c, e]"},
		{"an unconfirmed copy passes the damage", streamed(CopyUnconfirmed, "abCde", "ab?de"), "ends"},
		{"it is checked before the damage", streamed(CopyUnconfirmed, "abCde", "abc?e"), "differs in (b, c]"},
		{"and after it", streamed(CopyUnconfirmed, "abcDe", "ab?de"), "differs in (b, e]"},
	})
}

func TestWitnessesTakeTurns(t *testing.T) {
	scan, order := NewWitnessScan(start, Plan{Action: Copy, Witnesses: make([]raft.Member, 2)}), ""
	for i := range 5 {
		witness, _ := scan.Next()
		order += fmt.Sprint(witness)
		_, _, _ = scan.Step(start.Add(time.Duration(i+1)*witnessTurn/2), Piece{Bytes: 1, Next: key("k")}, nil)
	}
	checkRows(t, []row{{"two reads in a turn", order, "00110"}})
}

func TestALongScanWaitsLongerForItsWitness(t *testing.T) {
	// waits says how long a scan waits for a witness that has read for the given time.
	waits := func(read time.Duration) string {
		now := start
		_, err := scanAll(&now, Plan{Action: Copy, Witnesses: make([]raft.Member, 1)}, func(_ int, lo []byte) (Piece, error) {
			if lo != nil {
				return Piece{}, errDown
			}
			now = now.Add(read)
			return Piece{Bytes: 1, Next: key("k")}, nil
		})
		e, _ := errors.AsType[*NoWitnessError](err)
		return fmt.Sprint(now.Sub(e.Since).Round(time.Second), " ", e.IsAbsent && e.HasRead)
	}
	checkRows(t, []row{
		{"at the start", waits(0), "5s true"},
		{"after a while", waits(100 * time.Second), "15s true"},
		{"after hours", waits(2 * time.Hour), "30s true"},
	})
}
