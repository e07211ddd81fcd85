package commands

import (
	"strconv"
	"strings"
	"testing"
)

func TestHashesLikeRedis(t *testing.T) {
	likeRedis(t, `
		hset h a 1 b 2
		hset h a 3
		hset h a
		hset h a 1 b
		hmset h a
		hmset h a 1 b
		hmset h d 4 e <empty>
		hget h a
		hget h c
		hget none c
		hget h
		get h
		hmget h a c e
		hmget none a c
		hmget h
		hgetall h
		hgetall none
		hkeys h
		hkeys none
		hvals h
		hvals none
		hexists h a
		hexists h c
		hexists none a
		hlen h
		hlen none
		hstrlen h a
		hstrlen h c
		hstrlen none c
		hsetnx h a 9
		hsetnx h f 9
		hsetnx g f 9
		hdel h b b c
		hgetall h
		hdel none b
		hdel h
		hdel h a d e f
		exists h
		type h`)
}

func TestHashesOfWrongTypeLikeRedis(t *testing.T) {
	likeRedis(t, `
		rpush l a
		hset l a 1
		hset l a
		hmset l a 1
		hsetnx l a 1
		hget l a
		hmget l a
		hgetall l
		hkeys l
		hvals l
		hdel l a
		hexists l a
		hlen l
		hstrlen l a
		hincrby l a 1
		hincrby l a x
		hrandfield l
		hrandfield l 0
		hrandfield l x
		hscan l 0
		hscan l x
		hscan l 0 other
		lrange l 0 -1`)
}

func TestHIncrByLikeRedis(t *testing.T) {
	likeRedis(t, `
		hincrby h a 5
		hincrby h a -7
		hincrby h a 0
		hincrby h a 1.5
		hincrby h a <sp>1
		hincrby h a 9223372036854775807
		hincrby h a 9223372036854775807
		hincrby h a 1
		hget h a
		hset h a -9223372036854775808
		hincrby h a -1
		hincrby h a 9223372036854775807
		hset h a 01
		hincrby h a 1
		hset h a <empty>
		hincrby h a 1
		hset h a 1.5
		hincrby h a 1
		hincrby g a x
		exists g`)
}

func TestHIncrByFloatLikeRedis(t *testing.T) {
	likeRedis(t, `
		hincrbyfloat h a 0.1
		hincrbyfloat h a 0.2
		hincrbyfloat h a -5
		hincrbyfloat h a 1e3
		hincrbyfloat h a 3.0e3
		hincrbyfloat h a x
		hincrbyfloat h a <empty>
		hincrbyfloat h a inf
		hincrbyfloat h a nan
		hget h a
		hset h b 5 c x d inf e 1<sp>
		hincrbyfloat h b 2
		hincrbyfloat h c 2
		hincrbyfloat h d 2
		hincrbyfloat h e 2
		hincrbyfloat h b 1234567890123456789012
		rpush l a
		hincrbyfloat l a 1
		hincrbyfloat l a x`)
}

func TestHRandFieldLikeRedis(t *testing.T) {
	likeRedis(t, `
		hrandfield none
		hrandfield none 5
		hrandfield none -5 withvalues
		hset h a 1
		hrandfield h
		hrandfield h 0
		hrandfield h 0 withvalues
		hrandfield h 1
		hrandfield h -3
		hrandfield h -3 withvalues
		hset h b 2 c 3
		hrandfield h 5
		hrandfield h 3 withvalues
		hrandfield h 3 other
		hrandfield h 3 withvalues other
		hrandfield h x other
		hrandfield h -9223372036854775808
		hrandfield h -9223372036854775807 withvalues
		hrandfield h 9223372036854775807 withvalues
		hrandfield h 9223372036854775807`)
}

func TestHScanLikeRedis(t *testing.T) {
	likeRedis(t, `
		hscan none 0
		hscan none 7 other
		hscan none x
		hset h a 1 b 2 ab 3 c 4
		hscan h 0
		hscan h 5
		hscan h -1
		hscan h +0
		hscan h -
		hscan h <empty>
		hscan h <sp>0
		hscan h 0x
		hscan h 18446744073709551615
		hscan h 18446744073709551616
		hscan h 0 match a*
		hscan h 0 MATCH a* COUNT 1
		hscan h 0 match [bc]
		hscan h 0 match x
		hscan h 0 match
		hscan h 0 count
		hscan h 0 count 0
		hscan h 0 count -1
		hscan h 0 count x
		hscan h 0 count 9223372036854775807
		hscan h 0 type hash
		hscan h 0 match a* other
		hscan h`)
}

func TestRandomHashesLikeRedis(t *testing.T) {
	for seed := range uint64(4) {
		randomLikeRedis(t, seed, grammar{
			"COMMAND": {"WRITE", "WRITE", "READ KEY", "READ KEY", "hget KEY FIELD", "hmget KEY FIELD FIELD", "hexists KEY FIELD", "hstrlen KEY FIELD"},
			"WRITE": {"hset KEY FIELD VALUE", "hset KEY FIELD VALUE FIELD VALUE", "hmset KEY FIELD VALUE", "hsetnx KEY FIELD VALUE", "hdel KEY FIELD",
				"hdel KEY FIELD FIELD FIELD", "hincrby KEY FIELD VALUE", "hincrbyfloat KEY FIELD VALUE"},
			"READ":  {"hgetall", "hkeys", "hvals", "hlen", "type", "hscan KEY 0 match VALUE*"},
			"KEY":   {"a", "b", "list"},
			"FIELD": {"a", "b", "c", "d", "12", "13"},
			"VALUE": {"1", "-2", "0.5", "1e3", "9223372036854775807", "text", "1"},
		}, "rpush list a", 3000 /* steps */)
	}
}

// TestScanOfChangingHash scans a hash with several calls of HSCAN while fields are added and
// deleted.
func TestScanOfChangingHash(t *testing.T) {
	const fields = 4000
	local := newLocal()
	hsetArgs := []string{"hset", "h"}
	for i := range fields {
		hsetArgs = append(hsetArgs, "f"+strconv.Itoa(i), strconv.Itoa(i))
	}
	local.do(hsetArgs...)
	seen, pages := make(map[string]bool), 0
	for cursor := "0"; cursor != "0" || pages == 0; pages++ {
		lines := strings.Split(local.do("hscan", "h", cursor, "count", "600"), "\r\n")
		cursor = lines[2]
		for i := 5; i < len(lines)-1; i += 4 {
			if lines[i] != "f"+lines[i+2] || seen[lines[i]] {
				t.Fatalf("%s has the wrong value %s, or was returned twice", lines[i], lines[i+2])
			}
			seen[lines[i]] = true
		}
		// The scan may or may not return a deleted field.
		local.do("hdel", "h", "f"+strconv.Itoa(pages))
		local.do("hset", "h", "f"+strconv.Itoa(fields+pages), strconv.Itoa(fields+pages))
	}
	for i := pages; i < fields; i++ {
		if !seen["f"+strconv.Itoa(i)] {
			t.Errorf("f%d exists all the time, but no page has it", i)
		}
	}
	if pages != 7 {
		t.Errorf("the scan took %d replies, want 7", pages)
	}
}
