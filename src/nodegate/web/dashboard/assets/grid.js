// A plain table. NiceGUI's own recompiles its slot templates at every update and so replaces the elements:
// keyboard users would lose their focus every two seconds.
export default {
  template: `
    <table v-show="rows.length" :aria-label="label">
      <thead>
        <tr>
          <th v-for="col in columns" :key="col.name" scope="col" :class="kind(col)" :aria-sort="col.order || undefined">
            <button v-if="col.sorts" type="button" class="sorter" @click="$emit('sort', col.name)">{{ col.label
              }}<span aria-hidden="true">{{ arrows[col.order] }}</span></button>
            <template v-else>{{ col.label }}</template>
          </th>
        </tr>
      </thead>
      <tbody>
        <tr v-for="row in rows" :key="row.id">
          <td v-for="col in columns" :key="col.name" :data-label="col.label"
              :class="[kind(col), { blank: !row[col.name] && row[col.name] !== 0, old: row[col.name + '_old'],
                warn: row[col.name + '_warn'] }]">
            <a v-if="col.cell === 'link' && row.href" :href="row.href">{{ row[col.name] }}</a>
            <span v-else-if="col.cell === 'status'" :class="'status s-' + String(row[col.name]).split(',')[0]">{{
              row[col.name] }}</span>
            <code v-else-if="col.cell === 'code'">{{ row[col.name] }}</code>
            <button v-else-if="col.cell === 'button' && row.act" type="button" tabindex="0" class="small"
              :aria-label="row.act_label" @click="$emit('act', row.id, row.act)">{{ row.act }}</button>
            <template v-else-if="col.cell === 'quotas'">
              <div v-for="bar in row[col.name]" class="quota">{{ bar.text }}<span :class="['meter', bar.tone]"><span
                :style="{ width: bar.width }"></span></span></div>
            </template>
            <span v-else-if="row[col.name + '_meter']" class="metered"><span class="meter"><span
              :style="{ width: row[col.name + '_meter'] }"></span></span><span>{{ row[col.name] }}</span></span>
            <span v-else-if="col.cell !== 'button'">{{ row[col.name] }}</span>
            <svg v-if="row[col.name + '_line']" class="spark" viewBox="0 0 80 20" preserveAspectRatio="none"
              role="img" :aria-label="row[col.name + '_line_text']"><path :d="row[col.name + '_line']" /></svg>
            <div v-if="row[col.name + '_under']" class="under">{{ row[col.name + '_under'] }}</div>
          </td>
        </tr>
      </tbody>
    </table>
  `,
  props: { columns: Array, rows: Array, label: String, kept: Object },
  emits: ["sort", "act"],
  data: () => ({ arrows: { ascending: " ↑", descending: " ↓" } }),
  watch: {
    kept(values) {
      const url = new URL(location.href);
      for (const [name, value] of Object.entries(values)) {
        if (value) url.searchParams.set(name, value);
        else url.searchParams.delete(name);
      }
      history.replaceState(history.state, "", url);
    },
  },
  beforeUpdate() {
    this.held = this.$el.contains(document.activeElement) ? document.activeElement : null;
  },
  updated() {
    // A row that moves is removed and reinserted, which drops its focus.
    if (this.held?.isConnected && document.activeElement !== this.held) this.held.focus({ preventScroll: true });
  },
  methods: {
    kind(col) {
      return ["c-" + col.cell, { extra: col.extra }];
    },
  },
};
