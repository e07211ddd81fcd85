package script

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/redis/redistest"
)

var (
	programCount = flag.Int("programs", 3000, "the number of random programs")
	firstProgram = flag.Int("first-program", 1, "the seed of the first random program")
)

// variableInError matches the name in an error about a value. For the result of "and" or "or", Redis may name any operand.
var variableInError = regexp.MustCompile(`(?:local|global|field|method|upvalue) '[^']*' \((a \w+ value)\)`)

// limitInError matches the error for one of Lua's limits. Redis names the line and the token at which it has noticed that.
var limitInError = regexp.MustCompile(`user_script:\d+: (.* has more than \d+ [a-z ]+|function or expression too complex)( near '.*')?`)

// stringInError matches a string in a syntax error. Redis shows it without its escapes.
var stringInError = regexp.MustCompile(`(?s) near '(["']|\[=*\[).*`)

// normalize removes from a reply what may differ from Redis.
func normalize(reply string) string {
	if reply[0] == '$' {
		_, reply, _ = strings.Cut(reply, "\r\n")
	}
	return limitInError.ReplaceAllString(variableInError.ReplaceAllString(reply, "$1"), "$1")
}

// judge runs scripts here and on a real Redis.
type judge struct {
	t     *testing.T
	redis *redistest.Server
}

func (j judge) run(source string) (got, want string) {
	got = redistest.EncodeReply(newDatabase().eval(Options{}, source, []string{"k"}, []string{"a", "7"}), false /* resp3 */)
	return normalize(got), normalize(j.redis.Do(j.t, "eval", source, "1", "k", "a", "7"))
}

func (j judge) runProgram(program string) (got, want string) {
	return withAnyCompileError(j.run(prelude + program + "return table.concat(log, ' ')"))
}

// withAnyCompileError lets a source with several mistakes fail for any of them. Redis checks its limits while it parses.
func withAnyCompileError(got, want string) (string, string) {
	isLimit := strings.Contains(want, "has more than") || strings.Contains(want, "too complex")
	if isLimit && strings.Contains(got, "Error compiling") {
		return want, want
	}
	return got, want
}

// compile returns the errors of compiling a source.
func (j judge) compile(source string) (got, want string) {
	got, want = "ok", j.redis.Do(j.t, "script", "load", source)
	if _, fault := Compile(source); fault != "" {
		got = "-" + strings.NewReplacer("\n", " ", "\r", " ").Replace(fault) + "\r\n"
	}
	if want[0] == '$' {
		want = "ok"
	}
	return normalize(got), normalize(want)
}

var statementPattern = regexp.MustCompile(`[^\n\t]*[\n\t]?`)

// shrink removes statements from a program for as long as its results differ.
func shrink(program string, results func(string) (got, want string)) string {
	statements := statementPattern.FindAllString(program, -1)
	for before := 0; before != len(statements); {
		before = len(statements)
		for count := before / 2; count > 0; count-- {
			for start := len(statements) - count; start >= 0; start-- {
				shorter := slices.Concat(statements[:start], statements[start+count:])
				if got, want := results(strings.Join(shorter, "")); got != want {
					statements, start = shorter, start-count+1
				}
			}
		}
	}
	return strings.Join(statements, "")
}

// eachProgram compares the results for random programs, after it has changed them with edit.
func (j judge) eachProgram(edit func(*rand.Rand, string) string, results func(string) (got, want string)) {
	failures := 0
	for seed := *firstProgram; seed < *firstProgram+*programCount && failures < 5; seed++ {
		random := rand.New(rand.NewPCG(uint64(seed), 0))
		program := edit(random, randomProgram(random))
		if got, want := results(program); got != want {
			failures++
			program = shrink(program, results)
			got, want = results(program)
			j.t.Errorf("-run %s -first-program %d -programs 1\n%s\n got %q\nwant %q", j.t.Name(), seed, program, got, want)
		}
		if seed%1000 == 0 {
			j.redis.Do(j.t, "script", "flush")
		}
	}
}

func TestRandomProgramsLikeRedis(t *testing.T) {
	j := judge{t, redistest.Start(t)}
	completed := 0
	j.eachProgram(func(_ *rand.Rand, program string) string { return program }, func(program string) (got, want string) {
		got, want = j.runProgram(program)
		if strings.HasSuffix(want, "true ;\r\n") {
			completed++
		}
		return got, want
	})
	if *programCount >= 100 && completed < *programCount/10 {
		t.Errorf("only %d of %d programs have run to their end", completed, *programCount)
	}
}

func TestRandomMistakesLikeRedis(t *testing.T) {
	j := judge{t, redistest.Start(t)}
	insertions := strings.Fields(`( ) [ ] { } [[ ]] [= ; , . .. ... : = == ~ - -- --[[ " ' \ \256 0x 1e e+ 1..2 end break return local function until $ é`)
	insertions = append(insertions, "", "", "", "\n", "\r\n", "\n\r", "\r", "\x01", "\n(")
	j.eachProgram(func(random *rand.Rand, program string) string {
		at := random.IntN(len(program) - 3)
		return program[:at] + insertions[random.IntN(len(insertions))] + program[at+random.IntN(3):]
	}, func(source string) (got, want string) {
		got, want = withAnyCompileError(j.compile(source))
		return stringInError.ReplaceAllString(got, ""), stringInError.ReplaceAllString(want, "")
	})
}

func TestSizesAroundTheLimitsLikeRedis(t *testing.T) {
	numbered := func(n int, separator, format string) string {
		return times(n, separator, func(i int) string { return strings.ReplaceAll(format, "#", fmt.Sprint(i+1)) })
	}
	nested := func(opening, middle, closing string) func(int) string {
		return func(n int) string { return strings.Repeat(opening, n) + middle + strings.Repeat(closing, n) }
	}
	returning := func(shape func(int) string) func(int) string {
		return func(n int) string { return "local x = 1 return type(" + shape(n) + ")" }
	}
	const sum = " local sum = 0 for i, v in pairs(t) do sum = sum + i * #tostring(v) end return {#t, sum}"
	j := judge{t, redistest.Start(t)}
	for name, c := range map[string]struct {
		limits []int
		shape  func(n int) string
	}{
		"locals": {[]int{200}, func(n int) string { return numbered(n, " ", "local v# = #") + " return v1 + v190" }},
		"parameters": {[]int{200}, func(n int) string {
			return "return (function(" + numbered(n, ",", "v#") + ", ...) return v2 end)(1, 2)"
		}},
		"loop": {[]int{197}, func(n int) string { return "for " + numbered(n, ",", "v#") + " in ipairs(ARGV) do return v2 end" }},
		"upvalues": {[]int{60}, func(n int) string {
			return numbered(n, " ", "local v# = #") + " return (function() return function() return " + numbered(n, "+", "v#") + " end end)()()"
		}},
		"targets":     {[]int{199}, func(n int) string { return "local a, b " + numbered(n, ",", "a") + ", b = 1, 2, 3 return {a}" }},
		"arguments":   {[]int{248}, func(n int) string { return "return select(-1, " + numbered(n, ",", "#") + ")" }},
		"results":     {[]int{249}, func(n int) string { return "return {(function() return " + numbered(n, ",", "#") + " end)()}" }},
		"concat":      {[]int{199}, func(n int) string { return "return " + numbered(n, " .. ", "#") }},
		"blocks":      {[]int{199}, nested("do ", "return 1", " end")},
		"loops":       {[]int{50}, nested("for i = 1, 1 do ", "return i", " end")},
		"parentheses": {[]int{197}, returning(nested("(", "x", ")"))},
		"tables":      {[]int{197}, returning(nested("{", "x", "}"))},
		"negations":   {[]int{197}, returning(nested("- ", "x", ""))},
		"calls":       {[]int{197}, returning(nested("type(", "x", ")"))},
		"functions":   {[]int{98}, returning(nested("function() return ", "x", " end"))},
		"chains": {[]int{256, 3000}, func(n int) string {
			return "local x, t = 1, {} t.t = t if x == 0 then " + numbered(n, " ", "elseif x == # + 1 then") + " end return {" +
				numbered(n, " + ", "x") + ", " + numbered(n, " or ", "x == -#") + " or 5, t" + strings.Repeat(".t", n) + " == t}"
		}},
		"elements": {[]int{50, 100, 511, 511 * 50}, func(n int) string { return "local t = {" + numbered(n, ",", "#") + ", unpack(ARGV)}" + sum }},
		"fields":   {[]int{50, 256, 511}, func(n int) string { return "local t = {" + numbered(n, ",", "#, [-#] = 'v#'") + "}" + sum }},
		"constants": {[]int{252, 511}, func(n int) string {
			return "local t = {" + numbered(n, ",", "#") + "} t.x = true return {t.x == true, t[1] + 0.5 > 1.25, ('a'):upper(), t.y == nil}"
		}},
		"closures": {[]int{256, 511}, func(n int) string {
			return "local x = 1 local t = {" + numbered(n, ",", "function() return x + # end") + "} return t[#t]()"
		}},
		"varargs": {[]int{255, 7990}, func(n int) string {
			return fmt.Sprintf("local function f(a, ...) return select('#', ...) end return f(unpack({}, 1, %d))", n)
		}},
	} {
		for _, limit := range c.limits {
			for n := limit - 3; n <= limit+3; n++ {
				if got, want := j.run(c.shape(n)); got != want {
					t.Errorf("%d %s:\n got %.200q\nwant %.200q", n, name, got, want)
				}
			}
		}
	}
}
