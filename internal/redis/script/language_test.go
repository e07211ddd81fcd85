package script

import (
	"strings"
	"testing"
)

func TestErrorsLikeRedis(t *testing.T) {
	likeRedis(t, lines(`
		return x
		x = 1
		local t = nil; return t.x
		local t = nil; t.x = 1
		return nofunc()
		local t = {} return t.a.b
		local t = {} return t.a.b.c
		local t = {} t.f()
		local t = {} t:f()
		return KEYS[1].x.y
		return ("x")..nil
		local a = {} return "x"..a
		local a = {} return "x"..a.b
		return 1 + nil
		local a return 1 + a
		local a return a + 1
		local a local f = function() return a + 1 end return f()
		return "abc" + 1
		return #nil
		local a return #a
		return 1 < "2"
		return {} < {}
		return nil < 1
		return nil < nil
		return -{}
		error("boom")
		error({err="X boom"})
		error("boom", 0)
		error("boom", 2)
		error()
		local function f() error("boom", 2) end f()
		return {pcall(function() return x end)}
		return {pcall(function() error({err="E"}) end)}
		return {pcall(error, "z")}
		return {pcall(error)}
		return {pcall(5)}
		return {xpcall(function() error("x") end, function(e) return "handled " .. e end)}
		string.rep()
		string.rep("x", "y")
		local s="x" s:rep({})
		string.foo = 1
		redis.x = 1
		_G.x = 1
		rawset(_G, "x", 1)
		rawset(string, "x", 1)
		table.insert(string, "x")
		table.remove(string)
		table.sort(string)
		setmetatable(_G, nil)
		setmetatable(string, {})
		getmetatable("").__index = 1
		return getmetatable("").__index == string
		return type(getmetatable(_G))
		return type(getmetatable(string))
		KEYS = {}
		KEYS[1] = 'x' return KEYS[1]
		local a a.b.c = 1
		return print
		return os
		return io
		return require
		return dofile
		return load("return 1")()
		return unpack({}, 1, 1e8)
		return tostring(select(-5, 1))
		local t = {} t[nil] = 1
		local t = {} t[0/0] = 1
		for i="a",2 do end
		for i=1,{} do end
		for i in 5 do end
		for i in nil do end
		return ("x"):bad()
		local t = setmetatable({}, {__metatable="no"}) return {getmetatable(t), setmetatable(t, {})}
		assert(false)
		assert(nil,"x")
		assert(false,{err="X y"})
		return {pcall(assert,false)}
		return {pcall(string.rep)}
		local function f() return 1 + f() end return f()`)...)
	likeRedis(t, "local a\n\nlocal b = a.x\n", "\n\nerror('x')")
}

func TestSyntaxErrorsLikeRedis(t *testing.T) {
	likeRedis(t, lines(`
		local x =
		return }
		x = = 1
		return "abc
		return 0x
		return [[abc
		--[[ abc
		local a <const> = 1`)...)
	likeRedis(t, "#!lua", "#!lua x\n", "#!lua flags=x\n", "#!lua flags=\nreturn 1", "#!/bin/lua\nreturn 1", "#!lua flags=no-writes\nreturn x",
		"#!lua flags=no-writes\nreturn redis.call('del', 'x')")
}

func TestLanguageLikeRedis(t *testing.T) {
	likeRedis(t, lines(`
		local n = 0 local function f() n = n + 1 error('x') end pcall(f) pcall(f) return n
		local g; pcall(function() local v = 5; g = function() return v end; error('x') end); return g()
		local a, f = 1 pcall(function() f = function() a = a + 1 end error() end) f() f() return a
		local s = '' for i = 1, 3 do pcall(function() s = s .. i error(i) end) end return s
		return "010" + 1
		return "0x10" + 1
		return "10" * "2"
		return -"2"
		return 10 .. 20
		return 1/3 .. ''
		return 1e15 .. ' ' .. 1e14 .. ' ' .. 2^53 .. ' ' .. 0.1 .. ' ' .. -0
		return tostring(0/0) .. tostring(-(0/0)) .. tostring(1/0)
		for i=1,"3" do end return 1
		local n = 0 for i=1,ARGV[2] do n = n + i end return n
		local n = 0 for i="1","10","3" do n = n + i end return n
		local t = {1,2,3} t[#t] = nil t[#t] = nil return #t
		local t = {1,2,3} for k,v in pairs(t) do t[k]=nil end return tostring(next(t))
		local t = {} for i = 1, 100 do t[i] = i end while #t > 50 do t[#t] = nil end local n = 0 for k, v in pairs(t) do n = n + v end return n
		return "\65\066\n\\"
		return (select('#', nil, nil))
		return {select(2, 'a', 'b', 'c')}
		return {select(-1, 'a', 'b', 'c')}
		return {5 % -3, -5 % 3, 5.5 % 2 * 10, 2^10, 7 / 2 * 10}
		local t = setmetatable({}, {__index=function(t,k) return k..'!' end}) return t.abc
		local t = setmetatable({}, {__newindex=function(t,k,v) rawset(t,k,v*2) end}) t.a = 4 return t.a
		local t = setmetatable({}, {__add=function(a,b) return 9 end}) return {t+1, 1+t, "1"+t, t+"x"}
		local t = setmetatable({}, {__concat=function(a,b) return 'c' end}) return {t..1, 1 ..t, "1"..t}
		local t = setmetatable({}, {__call=function(self, x) return x end}) return t(4)
		local t = setmetatable({}, {__tostring=function() return 'T' end}) return tostring(t)
		local t = setmetatable({}, {__lt=function() return true end}) return {t<t, t>t}
		local co = coroutine.wrap(function(a) local b = coroutine.yield(a+1) return b*2 end) return {co(1), co(10)}
		return {coroutine.resume(coroutine.create(function() return x end))}
		return {coroutine.resume(coroutine.create(function() coroutine.yield(1, 2) end))}
		return {coroutine.status(coroutine.create(function() end)), tostring(coroutine.running())}
		return coroutine.yield(1)
		return {coroutine.resume(coroutine.create(function() pcall(coroutine.yield, 1) return 7 end))}
		return loadstring("return 1 + 1")()
		return {loadstring("return }") or "x", select(2, loadstring("return }"))}
		return {pcall(loadstring("error('x')"))}
		local i = 0 return load(function() i = i + 1 return ({'return ', '5'})[i] end)()
		return {tonumber("0x10"), tonumber("zz", 36), tonumber("8", 8) or "no", tonumber("  12  "), tonumber("1e2"), tonumber("010"), tonumber("") or "no", tonumber("1 2") or "no", tonumber("ff", 16), tonumber("1.5") * 2}
		return {tostring(nil), tostring(true), tostring(12), type(nil), type(print == nil)}
		return type(x)
		return {unpack({1,2,3}, 2)}
		return {unpack({1,2,3}, 2, 5)}
		return {rawequal("a", "a"), rawequal({}, {}), rawget({5}, 1)}
		local s = '' for i, v in ipairs({1,2,nil,4}) do s = s .. i .. v end return s
		return _VERSION
		return ARGV
		return {KEYS[1], #ARGV, #KEYS}
		return #{unpack({}, 1, 7990)}
		return {tonumber("inf") == 1/0, tonumber("nan") ~= nil, tonumber("1e") == nil}
		return #ARGV + ARGV[2]
		return #ARGV + ARGV[1]
		return {ARGV[2] == 7, ARGV[2] + 0 == 7}
		return {math.floor(-0.0), 3 % 0 ~= 3 % 0}
		return table.concat({1.5, 2, 1e20}, ",")
		return {#"é", ("é"):upper()}
		return {unpack({1,nil,3})}
		return select('#', unpack({1,nil,3}))`)...)
}

func TestWhatGopherLuaGetsWrong(t *testing.T) {
	likeRedis(t, lines(`
		local a, b = 1, 2; a, b = b, a; return {a, b}
		local ok = true; ok = redis.call('get', 'missing') and true; return tostring(ok)
		return {`+strings.Repeat("1, ", 50)+`unpack(ARGV)}
		return 1e18 % 7
		local a, b = 1e18, 7 return {a % b, tostring(5 % math.huge)}
		local f = 1 do local f = function() return f end return f() end
		local t, i = {}, 1 t[i], i = 5, 2 return t
		return tostring(tonumber('-10', 36))
		local n = 0 for i = 1, 5000 do for v in coroutine.wrap(function() coroutine.yield(1) end) do n = n + v break end end return n
		local t = {} for i = 1, 5000 do t[i % 50] = coroutine.wrap(function() coroutine.yield() return i end) t[i % 50]() end return t[7]()
		local get coroutine.wrap(function() local x = 5 get = function() return x end coroutine.yield() end)() for i = 1, 40 do local s = ('x'):rep(1e6) end return get()
		local function f() return 1 + f() end return {xpcall(f, function(e) return 'handled ' .. e end)}
		local f = ipairs({}) return {pcall(f, {1})}
		local goto = 5 return goto
		return #setmetatable({1}, {__len = function() return 9 end})
		return type(setmetatable({}, {__concat = function(a, b) return b end}) .. 1)
		setmetatable({}, {__newindex = string}).x = 1
		local t = {} t['100%s']()
		local t = {} return (t.a or t.b).c
		return {pcall(error, 5)}
		return {xpcall(5, function(e) return 'handled ' .. e end)}
		return {xpcall(error, error)}
		return {xpcall(error, 5)}
		return {xpcall(function() error(1, 0) end, function(e) if e < 3 then error(e + 1, 0) end return e end)}
		return {pcall(rawset, {}, nil, 1)}
		return (function(...) return {arg.n, arg[2]} end)(5, 6)
		local co = coroutine.wrap(function() local a, b = coroutine.yield() return tostring(b) end) co() return co(1)
		local co = coroutine.create(function() return coroutine.yield(1) end) coroutine.resume(co) return {coroutine.resume(co, 2, 3)}
		local co = coroutine.wrap(function() error('x') end) pcall(co) return {pcall(co)}
		local co co = coroutine.create(function() return coroutine.resume(co) end) return {coroutine.resume(co)}
		local a a = coroutine.create(function() return coroutine.wrap(function() return coroutine.status(a) end)() end) return {coroutine.resume(a)}
		return {coroutine.resume(coroutine.create(function() for _ in coroutine.yield do end end))}
		return coroutine.create(type)
		local n = 0 for i = 1, 10000 do n = n + coroutine.wrap(function() return i end)() end return n
		return tonumber(('0'):rep(500) .. '7')
		local t = {} for i = 0, 22 do t[i + 1] = math.floor(math.log10(10 ^ i)) end return t
		local x = 1.05 return string.format('%.17g %.17g %.17g %.17g', x ^ 30, math.pow(x, -7.5), 10 ^ 50, 27 ^ (1 / 3))`)...)
}

// Later locals reuse the registers of a scope. Random programs seldom call a closure after that.
func TestClosuresOutliveTheirScopeLikeRedis(t *testing.T) {
	var scripts []string
	for _, scope := range []string{
		"do # end", "if ARGV then # end", "if not ARGV then else # end", "(function() # return end)()",
		"while true do # break end", "while not f do # end", "while true do do # if f then break end end end",
		"repeat # break until false", "repeat # until v", "repeat # if f then break end until not v",
		"for i = 1, 2 do # break end", "for i = 1, 2 do # end", "for k in pairs({1}) do # break end", "for k in pairs({1}) do # end",
		"while true do # while true do break end v = 'changed' break end",
	} {
		scope = strings.Replace(scope, "#", "local v = 'kept' f = function() return v end", 1)
		scripts = append(scripts, "local f; "+scope+" local a, b, c, d, e, g, h = 1, 2, 3, 4, 5, 6, 7 return f()")
	}
	likeRedis(t, scripts...)
}

func TestResultsLikeRedis(t *testing.T) {
	likeRedis(t, lines(`
		return 1
		return 1.9
		return -1.9
		return 1e20
		return 0/0
		return "x"
		return nil
		return true
		return false
		return {}
		return {{}}
		return {1, nil, 3}
		return {1, 2, x=3}
		return {1, {2, {3, "4"}}, true, false, 5}
		return function() end
		return {ok="fine"}
		return {ok="fi\r\nne"}
		return {err="My bad"}
		return {err="bad"}
		return {err="b\nad"}
		return {1, {ok="x"}, {err="y"}}
		return {double=1.5}
		return {double=1/0}
		return {big_number="123456789012345678901234567890"}
		return {big_number="12\r\n3"}
		return {verbatim_string={string="abc", format="txt"}}
		return {verbatim_string={string="abc"}}
		return {map={a=1}}
		return {set={a=true}}
		return {map={}}
		redis.setresp(3) return true
		redis.setresp(3) return false
		redis.setresp(3) return {true, false, nil}
		redis.setresp(3) return {map={a={set={b=true}}}}`)...)
}
