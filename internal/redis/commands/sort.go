package commands

import (
	"bytes"
	"cmp"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/keys/syntax"
	"github.com/flotilla-kv/flotilla/internal/redis/rdb"
)

func sortFamily() family {
	return family{
		"sort":    runSort,
		"sort_ro": runSort,
	}
}

// sortOptions are the options of SORT.
type sortOptions struct {
	desc, alpha bool
	// byPattern is the pattern of BY, or nil to compare the elements themselves.
	byPattern []byte
	// noSort is true if a BY pattern has no *, which disables sorting.
	noSort      bool
	getPatterns [][]byte
	offset      int64
	// count is the count of LIMIT. A negative value means unlimited.
	count int64
	// storeArg is the index of the argument with the destination key, or 0 if there is none.
	storeArg int
}

func (o *sortOptions) parse(c *Call) {
	o.count = -1
	for i := 2; i < len(c.args); i++ {
		argsLeft := len(c.args) - i - 1
		switch {
		case c.argIs(i, "asc"):
			o.desc = false
		case c.argIs(i, "desc"):
			o.desc = true
		case c.argIs(i, "alpha"):
			o.alpha = true
		case c.argIs(i, "limit") && argsLeft >= 2:
			o.offset = c.intArg(i + 1)
			o.count = c.intArg(i + 2)
			i += 2
		case c.argIs(i, "store") && argsLeft >= 1 && !c.entry.Reads():
			i++
			o.storeArg = i
		case c.argIs(i, "by") && argsLeft >= 1:
			i++
			o.byPattern = c.arg(i)
			o.noSort = o.noSort || !bytes.Contains(o.byPattern, []byte("*"))
		case c.argIs(i, "get") && argsLeft >= 1:
			i++
			o.getPatterns = append(o.getPatterns, c.arg(i))
		default:
			c.fail(errSyntax)
		}
	}
}

func runSort(c *Call) {
	var o sortOptions
	o.parse(c)
	elements := c.elementsToSort(c.key(1))
	// A set has no order, so sort it anyway to make the result deterministic.
	if o.noSort && c.key(1).Kind() == keyspace.KindSet {
		o.noSort = false
		o.alpha = true
		o.byPattern = nil
	}
	switch {
	case !o.noSort:
		c.sort(elements, &o)
	case o.desc:
		slices.Reverse(elements)
	}
	result := c.sortResult(o.limit(elements), &o)
	if o.storeArg == 0 {
		c.answer(reply.Bulks(result))
		return
	}
	for i, item := range result {
		if item == nil {
			result[i] = []byte{}
		}
	}
	dst := c.key(o.storeArg)
	dst.Delete()
	setValue(c.Space, dst, rdb.Value{Kind: keyspace.KindList, Items: result})
	c.answerInt(len(result))
}

// elementsToSort returns the elements of a list, a set or a sorted set, none if the key does not exist.
func (c *Call) elementsToSort(k *keyspace.Key) (elements [][]byte) {
	add := func(element []byte) bool {
		elements = append(elements, element)
		return true
	}
	switch {
	case !k.Exists():
	case k.Kind() == keyspace.KindList:
		k.List().Each(0, false /* backwards */, func(_ int, element []byte) bool { return add(element) })
	case k.Kind() == keyspace.KindSet:
		k.Set().Each(add)
	case k.Kind() == keyspace.KindZSet:
		k.ZSet().Each(0, false /* backwards */, func(member []byte, _ float64) bool { return add(member) })
	default:
		c.fail(errWrongType)
	}
	return elements
}

// sortItem is an element with its sort key.
type sortItem struct {
	element []byte
	score   float64
	// text is the sort key before it is parsed as a score. It is nil if BY names a key that does not exist.
	text []byte
}

// sortItemBytes is the size of a sortItem.
const sortItemBytes = 56

// sort sorts the elements. Without ALPHA, the call fails if a sort key is not a number.
func (c *Call) sort(elements [][]byte, o *sortOptions) {
	c.Space.Work(sortItemBytes * len(elements))
	if c.Space.Stopped() {
		return
	}
	items := make([]sortItem, len(elements))
	allAreNumbers := true
	for i, e := range elements {
		item := sortItem{element: e, text: e}
		if o.byPattern != nil {
			item.text = c.lookup(o.byPattern, e)
		}
		if !o.alpha {
			var isExact, ok bool
			item.score, isExact, ok = syntax.ParseLoosely(item.text)
			allAreNumbers = allAreNumbers && isExact && ok
		}
		items[i] = item
	}
	if !allAreNumbers {
		c.fail("ERR One or more scores can't be converted into double")
		return
	}
	slices.SortStableFunc(items, func(a, b sortItem) int {
		if o.desc {
			a, b = b, a
		}
		return o.compare(a, b)
	})
	for i, item := range items {
		elements[i] = item.element
	}
}

func (o *sortOptions) compare(a, b sortItem) int {
	switch {
	case !o.alpha:
		return cmp.Or(cmp.Compare(a.score, b.score), bytes.Compare(a.element, b.element))
	case a.text == nil && b.text != nil:
		return -1
	case a.text != nil && b.text == nil:
		return 1
	}
	return bytes.Compare(a.text, b.text)
}

// limit returns the elements that LIMIT selects.
func (o *sortOptions) limit(elements [][]byte) [][]byte {
	elements = elements[min(max(o.offset, 0), int64(len(elements))):]
	if o.count >= 0 {
		elements = elements[:min(o.count, int64(len(elements)))]
	}
	return elements
}

// sortResult applies the GET patterns to the elements. An absent key yields nil. If there are no patterns, it returns
// the elements themselves.
func (c *Call) sortResult(elements [][]byte, o *sortOptions) [][]byte {
	if o.getPatterns == nil {
		return elements
	}
	var result [][]byte
	for _, e := range elements {
		for _, pattern := range o.getPatterns {
			if c.Space.Stopped() {
				return nil
			}
			result = append(result, c.lookup(pattern, e))
		}
	}
	return result
}

// lookup evaluates a BY or GET pattern for an element. The element replaces the first * to form a key name, and a
// suffix "->field" selects a hash field. The pattern "#" yields the element itself. lookup returns nil if there is no
// such string or field.
func (c *Call) lookup(pattern, element []byte) (value []byte) {
	if c.Space.Stopped() {
		return nil
	}
	defer func() { c.Space.Work(repeatBytes + len(value)) }()
	if string(pattern) == "#" {
		return element
	}
	prefix, rest, hasStar := bytes.Cut(pattern, []byte("*"))
	if !hasStar {
		return nil
	}
	suffix, field, _ := bytes.Cut(rest, []byte("->"))
	if len(field) == 0 {
		suffix = rest
	}
	k := c.Space.Key(slices.Concat(prefix, element, suffix))
	switch {
	case !k.Exists():
	case len(field) == 0 && k.Kind() == keyspace.KindString:
		return k.Bytes()
	case len(field) > 0 && k.Kind() == keyspace.KindHash:
		value, _ = k.Hash().Get(field)
	}
	return value
}
