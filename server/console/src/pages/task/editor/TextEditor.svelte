<!-- @component CodeMirror for a task's definition. -->
<script lang="ts">
  import { autocompletion } from '@codemirror/autocomplete';
  import { defaultKeymap, history, historyKeymap } from '@codemirror/commands';
  import { yamlLanguage } from '@codemirror/lang-yaml';
  import { HighlightStyle, syntaxHighlighting } from '@codemirror/language';
  import { searchKeymap } from '@codemirror/search';
  import { Compartment } from '@codemirror/state';
  import { EditorView, highlightSpecialChars, keymap, lineNumbers } from '@codemirror/view';
  import { tags } from '@lezer/highlight';
  import { untrack } from 'svelte';

  import { complete } from './completion';

  let { text, isInvalid, onchange }: { text: string; isInvalid: boolean; onchange: (text: string) => void } = $props();

  const THEME = EditorView.theme({
    '&': { isolation: 'isolate', border: '1px solid var(--border-strong)', borderRadius: '7px', fontSize: '12.5px' },
    '&.cm-focused': { outline: '2px solid var(--accent)', outlineOffset: '1px' },
    '.cm-scroller': { maxHeight: '70vh', borderRadius: '6px', fontFamily: 'var(--mono)', lineHeight: '1.55' },
    '.cm-content': { minHeight: '200px', padding: '8px 0', caretColor: 'var(--text)' },
    '.cm-gutters': { border: 'none', background: 'var(--sunken)', color: 'var(--muted)' },
    '.cm-specialChar': { color: 'var(--accent)' },
    '.cm-panels': { borderColor: 'var(--border)', background: 'var(--sunken)', color: 'var(--text)' },
    '.cm-textfield, .cm-button, .cm-panel.cm-search [name=close]': {
      background: 'var(--surface)',
      color: 'var(--text)',
      fontSize: '12px',
    },
    '.cm-tooltip': { border: '1px solid var(--border-strong)', background: 'var(--surface)' },
    '.cm-tooltip-autocomplete ul li[aria-selected]': { background: 'var(--accent)', color: 'var(--on-accent)' },
  });
  const COLORS = HighlightStyle.define([
    { tag: tags.propertyName, color: 'var(--accent)' },
    { tag: [tags.comment, tags.punctuation], color: 'var(--muted)' },
  ]);

  const attributes = new Compartment();
  let view = $state.raw<EditorView>();

  /** Types over a selection. Chrome would do that with inline styles, which the content security policy forbids. */
  function beforeinput(event: InputEvent, view: EditorView): boolean {
    // In a shadow root, the event has no target ranges. Only Chrome has this method.
    const selection = (view.root as Partial<Document>).getSelection?.();
    const range = selection?.rangeCount ? selection.getRangeAt(0) : undefined;
    if (event.inputType !== 'insertText' || !range || range.collapsed) return false;
    const from = view.posAtDOM(range.startContainer, range.startOffset);
    const to = view.posAtDOM(range.endContainer, range.endOffset);
    const insert = view.state.toText(event.data ?? '');
    view.dispatch({
      changes: { from, to, insert },
      selection: { anchor: from + insert.length },
      userEvent: 'input.type',
      scrollIntoView: true,
    });
    return true;
  }

  function mount(host: HTMLElement): () => void {
    // The content security policy forbids <style> elements. In a shadow root, CodeMirror adopts a style sheet instead.
    const root = host.attachShadow({ mode: 'open' });
    const created = new EditorView({
      root,
      parent: root,
      doc: untrack(() => text),
      extensions: [
        THEME,
        yamlLanguage,
        syntaxHighlighting(COLORS),
        lineNumbers(),
        highlightSpecialChars({ addSpecialChars: /[\u00a0\u202a-\u202e\u2066-\u2069]/ }),
        history(),
        autocompletion({ override: [complete], icons: false }),
        keymap.of([...defaultKeymap, ...historyKeymap, ...searchKeymap]),
        attributes.of([]),
        EditorView.lineWrapping,
        EditorView.domEventHandlers({ beforeinput }),
        EditorView.updateListener.of(({ docChanged, state }) => docChanged && onchange(state.doc.toString())),
      ],
    });
    view = created;
    return () => created.destroy();
  }

  $effect(() => {
    const shown = view?.state.doc.toString();
    if (shown !== text) view?.dispatch({ changes: { from: 0, to: shown?.length, insert: text } });
  });

  $effect(() => {
    const own = { 'aria-label': 'Definition as YAML or JSON', 'aria-invalid': `${isInvalid}`, tabindex: '0' };
    view?.dispatch({ effects: attributes.reconfigure(EditorView.contentAttributes.of(own)) });
  });
</script>

<div class="stack tight">
  <p><span class="strong">All fields</span> <span class="muted">as YAML or JSON. Ctrl+Space suggests more.</span></p>
  <div {@attach mount}></div>
</div>
