package clients

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

var program = regexp.MustCompile("(?s)```go\n(package main\n.*?)```")

func TestTheProgramInTheManualWorks(t *testing.T) {
	manual, err := os.ReadFile("../../../docs/guides/clients.md")
	if err != nil {
		t.Fatal(err)
	}
	found := program.FindStringSubmatch(string(manual))
	if found == nil {
		t.Fatal("there is no program")
	}
	text := strings.NewReplacer(
		"127.0.0.1:9001", shared.Nodes[0].Address,
		"127.0.0.1:9002", shared.Nodes[1].Address,
		"127.0.0.1:9003", shared.Nodes[2].Address,
		`"app"`, fmt.Sprintf("%q", unused(t)),
	).Replace(found[1])
	file := filepath.Join(t.TempDir(), "main.go")
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	output, err := exec.Command("go", "run", "-tags", "nosqlite3", file).CombinedOutput()
	if err != nil || string(output) != "1 <nil>\n" {
		t.Errorf("%v\n%s", err, output)
	}
}
