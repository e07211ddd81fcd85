package commands

import (
	"bytes"
	"strconv"
	"strings"
	"testing"
)

// TestCursorsOfCollections keeps the cursor as programs do.
func TestCursorsOfCollections(t *testing.T) {
	// The smaller collections fit into one record, and the larger ones are trees.
	for _, elements := range []int{600, 3000} {
		local := newLocal()
		hset, sadd, zadd := []string{"hset", "h"}, []string{"sadd", "s"}, []string{"zadd", "z"}
		for i := range elements {
			name := "e" + strconv.FormatInt(int64(i), 36)
			hset, sadd, zadd = append(hset, name, "1"), append(sadd, name), append(zadd, "1", name)
		}
		for _, fill := range [][]string{hset, sadd, zadd} {
			local.do(fill...)
			command, key := fill[1]+"scan", fill[1]
			seen := make(map[string]bool)
			for cursor, pages := uint64(0), 0; cursor != 0 || pages == 0; pages++ {
				words := strings.Fields(local.do(command, key, strconv.FormatUint(cursor, 10)))
				for _, word := range words {
					if seen[word] {
						t.Fatalf("%s returns %s twice", command, word)
					}
					if word[0] == 'e' {
						seen[word] = true
					}
				}
				asDouble, err := strconv.ParseFloat(words[2], 64)
				if cursor = uint64(asDouble); err != nil || cursor >= 1<<31 {
					t.Fatalf("%s returns the cursor %s", command, words[2])
				}
			}
			if len(seen) != elements {
				t.Errorf("%s returns %d of %d elements", command, len(seen), elements)
			}
		}
	}
}

func TestInventedCursorsLikeRedis(t *testing.T) {
	likeRedis(t, `
		hset h f v
		zadd z 1 m
		sadd s 1
		hscan h 12345
		zscan z 4294967296
		sscan s -1
		sscan s +0
		sscan s -
		sscan s --1
		sscan s 18446744073709551615
		sscan s 18446744073709551616
		hscan h 1.5e+15
		hscan absent 77`)
}

func TestACursorOfManySignsIsInvalid(t *testing.T) {
	if _, ok := ParseCursor(bytes.Repeat([]byte("-"), 32<<20)); ok {
		t.Error("the cursor is valid")
	}
}
