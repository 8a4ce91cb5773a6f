// A plug-in that counts words. It reads {"text": "to be or not to be"} on standard input, and prints {"words": 6}.
//
//     clang --target=wasm32-wasi -O2 -s -o word-count.wasm word-count.c

#include <ctype.h>
#include <stdbool.h>
#include <stdio.h>

// Returns the next character of a JSON string, or EOF at its end.
static int next_character(void) {
    int c = getchar();
    if (c != '\\') return c == '"' ? EOF : c;
    unsigned code;
    switch (c = getchar()) {
    case 'b': return '\b';
    case 'f': return '\f';
    case 'n': return '\n';
    case 'r': return '\r';
    case 't': return '\t';
    case 'u': return scanf("%4x", &code) == 1 ? (int)code : EOF;
    default: return c;
    }
}

// Reads the rest of a JSON string, and returns whether it equals `expected`.
static bool read_equals(const char *expected) {
    bool is_equal = true;
    for (int c; (c = next_character()) != EOF;) is_equal = is_equal && *expected && c == *expected++;
    return is_equal && !*expected;
}

// Reads the rest of a JSON string, and returns the number of its words. ASCII white space separates words.
static long count_words(void) {
    long words = 0;
    bool was_space = true;
    for (int c; (c = next_character()) != EOF;) {
        bool is_space = c < 128 && isspace(c);
        words += was_space && !is_space;
        was_space = is_space;
    }
    return words;
}

int main(void) {
    int depth = 0, previous = 0;
    bool is_text = false;
    for (int c; (c = getchar()) != EOF;) {
        if (isspace(c)) continue;
        if (c == '"' && previous == ':' && depth == 1 && is_text) {
            printf("{\"words\": %ld}\n", count_words());
            return 0;
        }
        if (c == '"') is_text = read_equals("text");
        if (c == '{' || c == '[') depth++;
        if (c == '}' || c == ']') depth--;
        previous = c;
    }
    // Standard error becomes part of the attempt's error.
    fputs("the payload must be an object with the string \"text\"\n", stderr);
    return 1;
}
