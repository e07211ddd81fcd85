package commands

import (
	"strconv"

	"github.com/flotilla-kv/flotilla/internal/keys/glob"
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
)

// scanCountDefault is the COUNT of a scan if none is given.
const scanCountDefault = 10

// scanPage visits one page of a collection's elements, and returns the next cursor. It calls the function add with each
// element's name, to which MATCH applies, and with any values that follow the name in the reply.
type scanPage func(k *keyspace.Key, cursor uint64, count int, add func(name []byte, values ...[]byte)) (next uint64)

// scan implements HSCAN, SSCAN and ZSCAN.
func (c *Call) scan(kind keyspace.Kind, scanOnePage scanPage) {
	cursor := c.cursorArg(2)
	k := c.keyOfKind(1, kind)
	var elements [][]byte
	// Redis does not validate the options if the key is absent.
	if k.Exists() {
		count, pattern := c.scanOptions(3)
		cursor = scanOnePage(k, keyspace.LongCursor(cursor), count, func(name []byte, values ...[]byte) {
			if pattern == nil || glob.Match(pattern, name) {
				elements = append(append(elements, name), values...)
			}
		})
	} else {
		cursor = 0
	}
	c.answer(reply.Array(reply.Text(strconv.FormatUint(keyspace.ShortCursor(cursor), 10)), reply.Bulks(elements)))
}

// scanOptions parses COUNT and MATCH from argument i on.
func (c *Call) scanOptions(i int) (count int, pattern []byte) {
	count = scanCountDefault
	for ; i < len(c.args); i += 2 {
		switch {
		case i+1 < len(c.args) && c.argIs(i, "count"):
			count = int(c.intArg(i + 1))
			if count < 1 {
				c.fail(errSyntax)
			}
		case i+1 < len(c.args) && c.argIs(i, "match"):
			pattern = c.arg(i + 1)
		default:
			c.fail(errSyntax)
		}
	}
	return max(count, 1), pattern
}

// cursorArg parses argument i as the cursor of a scan.
func (c *Call) cursorArg(i int) uint64 {
	cursor, ok := ParseCursor(c.arg(i))
	if !ok {
		c.fail("ERR invalid cursor")
	}
	return cursor
}

// ParseCursor parses a cursor like C's strtoul, which accepts an empty string and a sign.
func ParseCursor(b []byte) (cursor uint64, ok bool) {
	if len(b) == 0 {
		return 0, true
	}
	digits := b
	if b[0] == '+' || b[0] == '-' {
		digits = b[1:]
	}
	cursor, err := strconv.ParseUint(string(digits), 10, 64)
	if b[0] == '-' {
		cursor = -cursor
	}
	return cursor, err == nil
}
