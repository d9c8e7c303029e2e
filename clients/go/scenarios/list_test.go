// Checks that clients/scenarios.md names an existing test of each client for each property.

package scenarios

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

const listFile = "../../scenarios.md"

var scenarios = []string{
	"A killed node", "A frozen node", "A cut-off node", "A lost answer", "A lost lock", "A revoked token", "A restore",
	"Its own load", "A shared session", "A proxy", "An application",
}

// definitions has the pattern of a test's definition in each language.
// A test that is ignored or has a decorator, such as one that skips it, does not match.
// A slow Rust test does, because the gate runs it.
var definitions = map[string]string{
	"Rust":   `(?m)(^|///.*)\n#\[(tokio::)?test(\(.*\))?\]\n(#\[ignore = "slow: \.ci/slow runs it"\]\n)?(async )?fn %s\(\)`,
	"Python": `\n\ndef %s\(`,
	"Go":     `\nfunc %s\(t \*testing\.T\)`,
}

var (
	propertyStart = regexp.MustCompile(`(?m)^\d+\. `)
	testLine      = regexp.MustCompile("^   \\* (Rust|Python|Go): \\[`((?:Test|[a-z])\\w+)`\\]\\((.+)\\)$")
)

// problemsOf returns all that is missing or wrong in the list.
func problemsOf(list string) (problems []string) {
	report := func(format string, args ...any) { problems = append(problems, fmt.Sprintf(format, args...)) }
	missing := slices.Clone(scenarios)
	for _, section := range strings.Split(list, "\n## ")[1:] {
		title, body, _ := strings.Cut(section, "\n")
		for i, property := range propertyStart.Split(body, -1)[1:] {
			missing = slices.DeleteFunc(missing, func(scenario string) bool { return scenario == title })
			tested := map[string]bool{}
			for _, line := range strings.Split(strings.TrimSpace(property), "\n")[1:] {
				match := testLine.FindStringSubmatch(line)
				if match == nil {
					report("%s: the line %q names no test", title, line)
					continue
				}
				client, name, file := match[1], match[2], match[3]
				tested[client] = true
				source, err := os.ReadFile(filepath.Join(filepath.Dir(listFile), file))
				if err != nil {
					report("%s: %v", title, err)
				} else if !regexp.MustCompile(fmt.Sprintf(definitions[client], name)).Match(source) {
					report("%s: %s has no %s test %s", title, file, client, name)
				}
			}
			for client := range definitions {
				if !tested[client] {
					report("%s: property %d has no test for %s", title, i+1, client)
				}
			}
		}
	}
	for _, title := range missing {
		report("%s: the scenario is missing or has no property", title)
	}
	return problems
}

func TestTheListNamesAnExistingTestOfEachClientForEachProperty(t *testing.T) {
	for _, problem := range problemsOf(string(must(os.ReadFile(listFile))(t))) {
		t.Error(problem)
	}
}

func TestAFaultOfTheListIsFound(t *testing.T) {
	list := string(must(os.ReadFile(listFile))(t))
	for _, fault := range []struct{ old, new, problem string }{
		{"Rust: [`", "Rust: [`renamed_", "has no Rust test renamed_"},
		{"Python: [`test_", "Python: [`test_renamed_", "has no Python test test_renamed_"},
		{"Go: [`Test", "Go: [`TestRenamed", "has no Go test TestRenamed"},
		{"](python/", "](moved/", "moved/"},
		{"* Go:", "* Java:", "property 1 has no test for Go"},
		{"## A restore", "## Another", "A restore: the scenario is missing"},
	} {
		problems := strings.Join(problemsOf(strings.Replace(list, fault.old, fault.new, 1)), "\n")
		if !strings.Contains(problems, fault.problem) {
			t.Errorf("with %q the problems are %q, want %q", fault.new, problems, fault.problem)
		}
	}
}
