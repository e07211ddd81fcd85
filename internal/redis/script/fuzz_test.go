package script

import (
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/cputime"
)

// fuzz runs a script on arbitrary input. The script must end without a panic. It returns "wrong" if one of
// its own checks fails.
func fuzz(f *testing.F, source string, seeds ...[2]string) {
	for _, s := range seeds {
		f.Add(s[0], s[1])
	}
	db := newDatabase()
	f.Fuzz(func(t *testing.T, a, b string) {
		var text string
		if cpuTime := cputime.Measure(func() { text = db.eval(Options{Time: 100 * time.Millisecond}, source, nil, []string{a, b}).Text }); cpuTime > 5*time.Second {
			t.Errorf("%q and %q: the script has run for %v", a, b, cpuTime)
		}
		if text == "wrong" {
			t.Errorf("%q and %q: a value has changed when it was encoded and decoded", a, b)
		}
	})
}

// luaSame is a Lua function that compares two values, including nested tables.
const luaSame = `
	local function same(a, b)
		if type(a) ~= 'table' or type(b) ~= 'table' then return a == b or a ~= a end
		for k, v in pairs(a) do if type(k) ~= 'table' and not same(v, b[k]) then return false end end
		return true
	end
`

func FuzzJSON(f *testing.F) {
	fuzz(f, luaSame+`
		local ok, v = pcall(cjson.decode, ARGV[1])
		if not ok then return v end
		cjson.encode_sparse_array(true)
		local ok, s = pcall(cjson.encode, v)
		if ok and #s < 10000 and not pcall(cjson.decode, s) then return 'wrong' end
		if cjson.decode(cjson.encode(ARGV[2])) ~= ARGV[2] then return 'wrong' end`,
		[2]string{`{"a":[1,2.5,null,true,{"b":"\u00e9\ud83d\ude00"}]}`, "x\x00\n\""}, [2]string{`[1e5,-0,0x10,nan]`, "é"}, [2]string{`[[[`, ""})
}

func FuzzMsgpack(f *testing.F) {
	fuzz(f, luaSame+`
		local ok, v = pcall(cmsgpack.unpack_one, ARGV[1])
		pcall(cmsgpack.unpack_limit, ARGV[1], #ARGV[2], #ARGV[2])
		local r = {pcall(cmsgpack.unpack, ARGV[1])}
		if not r[1] then return r[2] end
		if type(r[2]) == 'table' and not same(cmsgpack.unpack(cmsgpack.pack(r[2])), r[2]) and #ARGV[1] < 16 then return 'wrong' end
		if cmsgpack.unpack(cmsgpack.pack(ARGV[2])) ~= ARGV[2] then return 'wrong' end`,
		[2]string{"\x82\xa1a\x01\xa1b\x93\x01\x02\xc3", "x"}, [2]string{"\xdd\xff\xff\xff\xff", ""}, [2]string{"\xcb\x3f\xf8\x00\x00\x00\x00\x00\x00", "abc"})
}

func FuzzStruct(f *testing.F) {
	fuzz(f, `
		local r = {pcall(struct.unpack, ARGV[1], ARGV[2])}
		pcall(struct.size, ARGV[1])
		pcall(struct.pack, ARGV[1], 1, 2, 3, ARGV[2], ARGV[2])
		if not r[1] then return r[2] end`,
		[2]string{">i4 !8 d s c0", "abcdefghijklmnopqrstuvwxyz"}, [2]string{"b c0", "\x03abc"}, [2]string{"i32 I1 h l", "\xff\xff"})
}

func FuzzPattern(f *testing.F) {
	fuzz(f, `
		pcall(string.find, ARGV[2], ARGV[1])
		pcall(string.match, ARGV[2], ARGV[1], -2)
		pcall(string.gsub, ARGV[2], ARGV[1], ARGV[2], 5)
		pcall(string.format, ARGV[1], 1, ARGV[2], 3, 4, 5)
		pcall(function() for a, b in ARGV[2]:gmatch(ARGV[1]) do end end)`,
		[2]string{"(%a+)=(%d*)%b()%f[%w][^%]a-z]-", "a=1(x)"}, [2]string{"%5.2f %q %-10s %x", "x"}, [2]string{"[%a-", "%1%0"})
}

func FuzzSource(f *testing.F) {
	for _, s := range []string{unlockScript, enqueueScript, "#!lua flags=no-writes\nreturn 1", "return {1,2,[3]=4,x='y'}", "for i=1,2 do break end"} {
		f.Add(s)
	}
	db := newDatabase()
	f.Fuzz(func(t *testing.T, source string) {
		db.eval(Options{Time: 100 * time.Millisecond}, source, []string{"a", "b", "c", "d"}, []string{"1", "2"})
	})
}
