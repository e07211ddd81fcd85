package keyspace

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
)

// content is the value of a key in the model. The zero value is a key that does not exist.
type content struct {
	exists  bool
	kind    Kind
	expires int64
	// text is the value of a string.
	text string
	// items holds the elements of a list.
	items []string
	// fields holds the fields of a hash, or the members of a set with empty values.
	fields map[string]string
	// scores holds the members of a sorted set.
	scores map[string]float64
}

// model is a naive keyspace.
type model map[string]content

func (m model) clone() model {
	cloned := make(model)
	for name, c := range m {
		cloned[name] = c.clone()
	}
	return cloned
}

func (c content) clone() content {
	c.items = slices.Clone(c.items)
	c.fields = maps.Clone(c.fields)
	c.scores = maps.Clone(c.scores)
	return c
}

// step is one operation of a program on a key. The field op names the operation, and decides what the remaining fields
// mean. The field dstKey is the destination key of a copy.
type step struct {
	op, key, dstKey, name, value string
	n                            int
	expires                      int64
}

func (s step) String() string {
	return fmt.Sprintf("%-8s %s other %s name %s value %.10q n %d expires %d", s.op, s.key, s.dstKey, s.name, s.value, s.n, s.expires)
}

// kindOfOp maps each op to the type of value that it needs. Ops that are not listed map to KindString, and
// check the type themselves.
var kindOfOp = map[string]Kind{
	"hput": KindHash, "hput2": KindHash, "hdelete": KindHash, "sadd": KindSet, "sremove": KindSet,
	"linsert": KindList, "lput": KindList, "lremove": KindList, "lcut": KindList, "zput": KindZSet, "zremove": KindZSet,
	"sempty": KindSet, "zcut": KindZSet, "zfill": KindZSet,
}

// applyStep applies a step to the model at time now, and returns what the program observes.
func (m model) applyStep(s step, now int64) string {
	c := m[s.key].clone()
	if kind := kindOfOp[s.op]; kind != KindString {
		if c.exists && c.kind != kind {
			return "wrong type"
		}
		c.exists, c.kind = true, kind
		if c.fields == nil {
			c.fields = map[string]string{}
		}
		if c.scores == nil {
			c.scores = map[string]float64{}
		}
	}
	switch s.op {
	case "see":
	case "set":
		c = content{exists: true, text: s.value, expires: s.expires}
	case "write":
		if c.exists && c.kind != KindString {
			return "wrong type"
		}
		offset := s.offset(len(c.text))
		text := make([]byte, max(len(c.text), offset+len(s.value)))
		copy(text, c.text)
		copy(text[offset:], s.value)
		c = content{exists: true, text: string(text), expires: c.expires}
	case "read":
		if c.kind != KindString {
			return "wrong type"
		}
		offset := s.offset(len(c.text))
		return c.text[offset:min(offset+len(s.value), len(c.text))]
	case "delete":
		c = content{}
	case "expire":
		if c.exists {
			c.expires = s.expires
		}
	case "copy":
		if c.exists {
			m[s.dstKey] = c.clone()
		}
	case "hput":
		c.fields[s.name] = s.value
	case "hput2":
		c.fields[s.name], c.fields["two"] = s.value, s.value
	case "sadd":
		c.fields[s.name] = ""
	case "hdelete", "sremove":
		delete(c.fields, s.name)
	case "linsert":
		c.items = slices.Insert(c.items, s.n%(len(c.items)+1), s.value)
	case "lput":
		if len(c.items) > 0 {
			c.items[s.n%len(c.items)] = s.value
		}
	case "lremove":
		c.items = c.items[min(s.n, len(c.items)):]
	case "lcut":
		c.items = c.items[:len(c.items)-min(s.n, len(c.items))]
	case "zput":
		c.scores[s.name] = float64(s.n)
	case "zremove":
		delete(c.scores, s.name)
	case "zfill":
		c = content{exists: true, kind: KindZSet, scores: map[string]float64{}}
		names, scores := s.members()
		for i, name := range names {
			c.scores[string(name)] = scores[i]
		}
	case "sempty":
		clear(c.fields)
	case "zcut":
		members := c.rankedMembers()
		for _, name := range members[s.n%(len(members)+1):][:s.removeCount(len(members))] {
			delete(c.scores, name)
		}
	}
	isEmpty := c.kind != KindString && len(c.items)+len(c.fields)+len(c.scores) == 0
	hasExpired := c.expires != 0 && c.expires <= now
	if isEmpty || hasExpired {
		c = content{}
	}
	m[s.key] = c
	if !c.exists {
		delete(m, s.key)
	}
	return c.String()
}

// rankedMembers returns the members of a sorted set in their order.
func (c content) rankedMembers() []string {
	return slices.SortedFunc(maps.Keys(c.scores), func(a, b string) int {
		return cmp.Or(cmp.Compare(c.scores[a], c.scores[b]), cmp.Compare(a, b))
	})
}

// offset returns the offset in a string that the step uses. Some writes start beyond the end.
func (s step) offset(size int) int {
	if s.op == "write" && s.n == 3 {
		return size + 40
	}
	return min(size, size*s.n/2)
}

// members returns the unsorted members of a new sorted set. Some have equal scores, and one may be
// long.
func (s step) members() (names [][]byte, scores []float64) {
	for i := range len(fieldNames) * s.n {
		names = append(names, []byte(fieldNames[i%len(fieldNames):][:1]+"++"[:i/len(fieldNames)]))
		scores = append(scores, float64(i*7%5-2))
	}
	return append(names, []byte("~"+s.value)), append(scores, 1)
}

// removeCount returns how many elements the step "zcut" removes from a sorted set of the given size.
func (s step) removeCount(elements int) int { return min(len(s.value), elements-s.n%(elements+1)) }

func (c content) String() string {
	return fmt.Sprint(c.exists, c.kind, c.expires, c.text, c.items, c.fields, c.scores)
}

// applyStep applies a step to a Space, and returns what the program observes.
func applyStep(space *Space, s step) string {
	k := space.Key([]byte(s.key))
	name, value := []byte(s.name), []byte(s.value)
	if kind := kindOfOp[s.op]; kind != KindString && !k.Is(kind) {
		return "wrong type"
	}
	switch s.op {
	case "set":
		k.SetBytes(value, s.expires)
	case "write":
		if !k.Is(KindString) {
			return "wrong type"
		}
		k.Overwrite(s.offset(k.Size()), value)
	case "read":
		if !k.Is(KindString) {
			return "wrong type"
		}
		offset := s.offset(k.Size())
		return string(k.Part(offset, min(offset+len(value), k.Size())))
	case "delete":
		k.Delete()
	case "expire":
		k.Expire(s.expires)
	case "copy":
		if k.Exists() {
			k.CopyTo(space.Key([]byte(s.dstKey)))
		}
	case "hput":
		k.Hash().Put(name, value)
	case "hput2":
		hash1, hash2 := k.Hash(), k.Hash()
		hash1.Put(name, value)
		hash2.Put([]byte("two"), value)
	case "hdelete":
		k.Hash().Delete(name)
	case "sadd":
		k.Set().Add(name)
	case "sremove":
		k.Set().Remove(name)
	case "linsert":
		k.List().Insert(s.n%(k.List().Len()+1), value)
	case "lput":
		if n := k.List().Len(); n > 0 {
			k.List().Put(s.n%n, value)
		}
	case "lremove":
		k.List().Remove(0, min(s.n, k.List().Len()))
	case "lcut":
		n := min(s.n, k.List().Len())
		k.List().Remove(k.List().Len()-n, n)
	case "zput":
		k.ZSet().Put(name, float64(s.n))
	case "zremove":
		k.ZSet().Remove(name)
	case "zfill":
		k.Delete()
		k.ZSet().Fill(s.members())
	case "sempty":
		k.Set().Pop(nil, len(fieldNames))
	case "zcut":
		n := k.ZSet().Len()
		k.ZSet().RemoveSpan(s.n%(n+1), s.removeCount(n))
	}
	if s.op == "set" {
		// Do not read the key, so that the program stays a blind write.
		return ""
	}
	return readContent(k).String()
}

// readContent reads the whole value of a key.
func readContent(k *Key) content {
	if !k.Exists() {
		return content{}
	}
	c := content{exists: true, kind: k.Kind(), expires: k.Expires(), fields: map[string]string{}, scores: map[string]float64{}}
	switch k.Kind() {
	case KindString:
		c.text = string(k.Bytes())
	case KindHash:
		k.Hash().Each(func(name, value []byte) bool { c.fields[string(name)] = string(value); return true })
	case KindSet:
		k.Set().Each(func(member []byte) bool { c.fields[string(member)] = ""; return true })
	case KindList:
		k.List().Each(0, false /* backwards */, func(_ int, item []byte) bool { c.items = append(c.items, string(item)); return true })
	case KindZSet:
		k.ZSet().Each(0, false /* backwards */, func(member []byte, score float64) bool { c.scores[string(member)] = score; return true })
	}
	return c
}
