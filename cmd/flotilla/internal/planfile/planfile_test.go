package planfile

import (
	"maps"
	"slices"
	"strings"
	"testing"
)

// forms holds files that all mean the same plan.
var forms = map[string]string{
	"commas":             "1,5\n2,5\n3,5\n100,6",
	"spaces":             "  1-3   5\n\n100 6  \n",
	"a list":             "1,2, 3 5\n100\t6\n",
	"comments":           "# for Friday, 2 \"big ones\n1-3, 5 # hot\n100,6\n",
	"repeated":           "1-3 5\n2 5\n100 6\n",
	"Excel":              "\ufeffShard,Group,,\r\n\"1,2,3\",5,,\r\n100,6,,\r\n,,,\r\n",
	"Excel in Germany":   "sep=;\r\nShard;Group;Note\r\n1-3;5;groß, sehr\r\n100;6;\r\n",
	"old Mac":            "1-3,5\r100,6\r",
	"UTF-16":             "\xff\xfe1\x00-\x003\x00\t\x005\x00\r\x00\n\x001\x000\x000\x00\t\x006\x00",
	"all quoted":         "\"shard\",\"group\"\n\"# note, long\",\"\"\n\"1-3\",\"5\"\n\"100\",\"6\"\n",
	"quoted list":        "\"1, 2, 3\",5\n100,6\n",
	"swapped":            "group,shard\n5,1-3\n6,100\n",
	"decimals":           ",shard,group\n0,1.0,5.0\n1,2.0,5.0\n2,3.0,5.00\n3,100.0,6.0\n",
	"a note of lines":    "shard,note,group\n1-3,\"first\n7,7 #2\",5\n100,,6\n",
	"a target column":    "Shard\tGroup\tNew group\n0\t2\t\n1-3\t2\t5\n100\t3\t6\n",
	"shard list":         "SHARD  GROUP  GENERATION  STATE    KEYS  BYTES  PINNED\n1-3    5      1           owned  -     -      -\n100    6      2  owned  4     9  6\n",
	"move to":            "shard,group,move to,cost\n1-3,2,5,9\n100,2,6,9\n",
	"target group id":    "shard,group,Target Group ID\n1-3,2,5\n100,2,6\n",
	"commented header":   "# group,shard\n5,1-3\n6,100\n",
	"commented rows":     "# shard to group\nshard,group\n#7,3\n#TODO! ask\n1-3,5\n100,6\n",
	"commented tickets":  "ticket,shard,group\n# 12,7,3\n13,1-3,5\n14,100,6\n",
	"aligned":            "shard from to\n0     2    -\n1-3   -    5\n100   2    6\n",
	"aligned new group":  "Shard Group New group\n0 2 -\n1-3 2 5\n100 2 6\n",
	"aligned old group":  "shard old group new group\n1-3 2 5\n100 2 6\n",
	"aligned to group":   "shard to group\n1-3 5\n100 6\n",
	"aligned from":       "shard from group\n1-3 2 5\n100 2 6\n",
	"a title":            "Moves for week 12,,\nExported,2027-01-02,\n,,\nshard,group,note\n1-3,5,\n100,6,\n",
	"percentiles":        "shard,group,p99,P99.9 (ms)\n1-3,5,12,40\n100,6,3,9\n",
	"digits in names":    "shard;to;2026;Q1\n1-3;5;7;8\n100;6;7;8\n",
	"a # in a name":      "shard,group,ticket #,to\n1-3,2,12,5\n100,2,13,6\n",
	"a # before a name":  "#,shard,group\na,1-3,5\nb,100,6\n",
	"quotes in comments": "shard,group\n# the \"hot ones\n1-3,5\n  # and\n100,6 # last\n",
	"a quoted #":         "shard,group,note,to\n1-3,2,\"ticket # 12\",5\n100,2,,6\n",
	"comments at ends":   "shard,from,to # shard, from, to\n0,2 # stays, for now\n4,2, # 5, 6\n1-3,2,5 # 12,3\n100,2,6\n",
	"objects":            `[{"shard": "1-3", "group": 5, "keys": 7}, {"shard": 100, "group": "6"}]`,
	"lists in objects":   `[{"shards": [1, 2, 3], "group": 5}, {"shards": [100], "to": 6}]`,
	"pairs":              "\ufeff [[1,5],[2,5],[3,5],[100,6]]",
	"keys":               `{"1-3": 5, "100": 6}`,
	"lines of JSON":      "{\"shard\":\"1-3\",\"group\":5}\n{\"shard\":100,\"group\":6}\n",
	"a dry run of plan":  `{"shards": [{"shard": "1-3", "from": 2, "to": 5}, {"shard": 100, "from": 2, "to": 6}], "replicas": []}`,
}

func TestForms(t *testing.T) {
	want := Plan{1: 5, 2: 5, 3: 5, 100: 6}
	for name, content := range forms {
		if got, _, err := Parse([]byte(content)); err != nil || !maps.Equal(got, want) {
			t.Errorf("%s: got %v, %v; want %v", name, got, err, want)
		}
	}
	if got, _, err := Parse([]byte("0-63,100 5\n200,1,2,300 5\n")); err != nil || len(got) != 67 {
		t.Errorf("lists that have no thousands: got %v, %v", got, err)
	}
	if got, _, err := Parse([]byte(`{"num": 4, "shards": [3, 2]}`)); err != nil || !maps.Equal(got, Plan{0: 3, 1: 2}) {
		t.Errorf("a config: got %v, %v", got, err)
	}
}

func TestMistakes(t *testing.T) {
	for content, want := range map[string]string{
		"":                                 "names no shard",
		"shard,group\n":                    "names no shard",
		"[]":                               "names no shard",
		"1,5\n0-3,6\n":                     "line 2: shard 1 is given to group 6, but line 1 gives it to group 5",
		`{"1": 5, "1": 6}`:                 "entry 2: shard 1 is given to group 6",
		"1,2,5\n":                          "line 1: \"1,2,5\": want a shard and a group",
		"1 2 5\n":                          "want a shard and a group",
		"1\n":                              "want a shard and a group",
		"shard,group\n1,2,5\n":             "line 2: it has more cells than the header",
		"shard,group\n1,\n":                "line 2: it lacks a shard or a group",
		"Gruppe;Teil\n5;1\n":               `want one "shard" and one "group"`,
		"\"1,024\",5\n":                    "one number or two shards",
		"7,0;5\n":                          "one number or two shards",
		"1 024;5\n":                        "one number or two shards",
		"1\u202f023;5\n":                   "one number or two shards",
		"\"0-1,023\",5\n":                  "one number or two shards",
		"1 000-1 023;5\n":                  "one number or two shards",
		"shard,group,neu\n7,2,5\n":         `line 2: the column "neu" has "5"`,
		"shard,group,\n7,2,5\n":            "may be a group",
		"shard group pinned\n7 2 5\n":      "write the new group into both",
		`{"shard":7,"group":2,"x":5}`:      `entry 1: the column "x"`,
		"1,5\n#N/A,5\n":                    `line 2: "#N/A" is the error`,
		"1,5\n\"#REF!\",5\n":               `line 2: "#REF!" is the error`,
		"ticket,shard,to\n#12,7,3\n":       "a comment or be a cell",
		"shard,from,x,to\n7,2,a #1,5":      "a comment or be a cell",
		"shard from to\n7       5\n":       "line 2: it lacks a cell",
		"shard from to keys\n7 3   2":      "line 2: it lacks a cell",
		"shard group new group\n7 5":       "line 2: it lacks a cell",
		"shard new group\n7 5 2":           "line 2: it has more cells than the header",
		"0-1,500;5\n":                      "one number or two shards",
		"1.000;5\n":                        "want a number",
		"3-Jan,5\n":                        "looks like a date",
		"01.03.2027;5\n":                   "looks like a date",
		"1,0\n":                            `group "0"`,
		"1,n3\n":                           `group "n3"`,
		"-1,5\n":                           "want a number",
		"9-3,5\n":                          "lower number first",
		"99999999,5\n":                     "no shard 99999999",
		"1,5\n\"2,5\n3,5\n":                "line 2: a quotation mark",
		"PK\x03\x04\x14\x00":               "save it as CSV",
		"{\\rtf1 1,5}":                     `rtf1 1,5}" is not valid JSON`,
		"shard;group;note\n1;5;gro\xdf":    "save it as UTF-8",
		"1\x00,\x005\x00":                  "save it as UTF-8",
		"1 -> 5":                           "want a shard and a group",
		"1 - 3 5":                          "want a shard and a group",
		"1: 5":                             "want a number",
		"shard 1 to group 5":               "want a shard and a group",
		"shard,group,note\n1,5,\"a\n2,5,b": "line 2: a quotation mark",
		"shard,group,ticket # (old),to\n1,2,12,5": "more cells than the header",
		"shard from to\n7 5 # hot":                "line 2: it lacks a cell",
		"\x00\x01\x02\x00\x00":                    "not UTF-8",
		"[\n[1,5],\n]":                            `line 3: "]" is not valid JSON`,
		`[[1,5]`:                                  "not valid JSON",
		`[1,5]`:                                   "want an object",
		`{"shards": [1, 2]}`:                      "want an object",
		`[{"shard":1}]`:                           `want one "shard" and one "group"`,
		`[{"shard":null,"to":3}]`:                 "want a number",
		`[{"shard":1,"group":2.5}]`:               `group "2.5"`,
	} {
		if got, _, err := Parse([]byte(content)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, %v; want an error with %q", content, got, err, want)
		}
	}
}

func TestNoRowIsMisreadSilently(t *testing.T) {
	for content, want := range map[string]string{
		"shard,group,note,to\n0,2,ticket # 12,3\n1,2,,3": `line 2: "ticket # 12" may have a comment or be a cell`,
		"shard;group;note;to\n0;2; # 12;g3\n1;2;;3":      "a comment or be a cell",
		"shard,group,note,neu\n0,2,ticket # 12,3":        "a comment or be a cell",
		"shard,group,note,to\n0,2,no. # 12,03\n1,2,,03":  "a comment or be a cell",
		"note,shard,to\n\"# 12\",0,3\n,1,3":              "a comment or be a cell",
		"x\tnote\tshard\tto\n\t# 12\t0\t3\n\t\t1\t3":     "a comment or be a cell",
		"hot,0,3\nnote,shard,to\nwarm,1,3":               "line 1: it is a row above the header",
		"0,1,3\nshard,group\n2,3":                        "line 1",
		"note,shard,to\na,0,3\nnote,to,shard\nb,3,1":     "line 3",
		"Group 3 shard 7\n1,3":                           "line 1",
		"shard,group,note,to\n1,4,3\n2,4,x,3":            "line 2: it lacks a cell",
		"shard,from,to\n7,2,#N/A\n1,2,3":                 `line 2: group "#N/A"`,
		"Gruppe und Teil\n3,1":                           "line 1",
		"note,shard,to\na,1,2\nb,2,3\nTotal,3,5":         "a row of sums",
		"shard,group,group2\n0,2,3":                      "may be a group",
		"shard,from,to\n0 # hot,2,3\n1,2,3":              "a comment or be a cell",
	} {
		if got, _, err := Parse([]byte(content)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, %v; want an error with %q", content, got, err, want)
		}
	}
}

func TestCommentsThatMayBeRowsAreReported(t *testing.T) {
	for content, want := range map[string][]int{
		"ticket,shard,group\n# 12,7,3\n13,1,5\n # 14,8,3": {2, 4},
		"note\tshard\tto\n# of keys\t7\t3\n\t1\t5":        {2},
		"ticket,shard,group\n# ask, or not\n\n13,1,5":     nil,
		"shard,group\n# 7,3\n1,5":                         nil,
		"# 7,3\n1,5":                                      nil,
	} {
		if plan, got, err := Parse([]byte(content)); !maps.Equal(plan, Plan{1: 5}) || !slices.Equal(got, want) {
			t.Errorf("%q: got %v and the lines %v (error %v), want one move and the lines %v", content, plan, got, err, want)
		}
	}
}

func FuzzParse(f *testing.F) {
	for _, content := range forms {
		f.Add([]byte(content))
	}
	f.Fuzz(func(t *testing.T, content []byte) {
		if plan, _, err := Parse(content); (err == nil) == (len(plan) == 0) {
			t.Errorf("got %v and %v, want either a plan or an error", plan, err)
		}
	})
}
